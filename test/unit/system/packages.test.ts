import test from 'ava';
import {describeInstallation} from '../../../src/system/packages.ts';

test('suggests apt-get only where it exists, and only for a known package', t => {
	t.is(describeInstallation('glusterfsd', true), 'Install it with `apt-get install -y glusterfs-server`.');
	t.regex(describeInstallation('glusterfsd', false), /^Install glusterfsd with your package manager/);
	t.regex(describeInstallation('other', true), /^Install other with your package manager/);
});
