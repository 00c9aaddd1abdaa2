/** Parses the options that give a mode or an owner. */
import {HekafsError} from '../system/errors.ts';
import {lookUpAccount} from '../system/util/accounts.ts';

/** Parses `--mode`. @throws HekafsError HEKAFS_USAGE. */
export const parseMode = (text: string): number => {
	if (/^0?[0-7]{3}$/.test(text)) return Number.parseInt(text, 8);
	throw new HekafsError(
		'HEKAFS_USAGE',
		`invalid --mode '${text}': expected an octal number from 000 to 0777, such as 0600`,
	);
};

/** Parses `USER[:GROUP]`. The default group is the user's. @throws HekafsError HEKAFS_USAGE */
export const parseOwner = (text: string): {readonly uid: number; readonly gid: number} => {
	const [, user = '', group = ''] = /^([^:]*):?(.*)$/s.exec(text)!;
	const resolve = (database: 'passwd' | 'group', key: string): string | undefined =>
		/^\d+$/.test(key) ? key : lookUpAccount(database, key).split(':')[2];
	const uid = Number(resolve('passwd', user));
	const gid = Number(group === '' ? lookUpAccount('passwd', user).split(':')[3] : resolve('group', group));
	if (uid < 0xffff_ffff && gid < 0xffff_ffff) return {uid, gid};
	throw new HekafsError('HEKAFS_USAGE', `unknown user or group in --owner ${JSON.stringify(text)}`, {
		remedy: 'Use names that this node knows, or UID:GID.',
	});
};
