import test from 'ava';
import {GLUSTERD_VOLFILE, readAddressFamily} from '../../../src/gluster/address-family.ts';

test('uses IPv6 only if glusterd.vol, the kernel and --listen all allow it', t => {
	const option = '    option transport.address-family inet6\n';
	const read = (volfile: string, host = '', interfaces = 'lo\n') =>
		readAddressFamily(host, file => (file === GLUSTERD_VOLFILE ? volfile : interfaces));
	t.is(read(`volume management\n${option}`), 'inet6');
	for (const family of [read(''), read(`#${option}`), read(option, '0.0.0.0'), read(option, '', '')])
		t.is(family, 'inet');
});
