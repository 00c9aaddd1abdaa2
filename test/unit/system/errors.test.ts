/** Errnos for which Node.js has no code. */
import test from 'ava';
import {describeCauses} from '../../../src/system/errors.ts';
import {Errno, getSystemCode, hasErrorCode} from '../../../src/system/posix/errno.ts';
import {isNoSpace} from '../../../src/system/util/replace-file.ts';

/** Builds both forms of the error that node:fs throws for such an errno. */
const createUnknownErrors = (errno: Errno): Error[] =>
	[`Unknown system error ${errno}`, 'UNKNOWN'].map(code =>
		Object.assign(new Error(`${code}: ${code === 'UNKNOWN' ? 'unknown error' : code}, write`), {
			errno,
			code,
			syscall: 'write',
		}),
	);

test('recognizes and names the errnos that Node.js does not know', t => {
	for (const error of createUnknownErrors(Errno.ESTALE)) t.true(hasErrorCode(error, 'ESTALE'));
	for (const error of createUnknownErrors(Errno.EDQUOT)) {
		t.true(isNoSpace(error));
		t.is(describeCauses(error), 'EDQUOT, write');
	}
});

test("keeps the code of an error whose number is not the kernel's", t => {
	t.is(getSystemCode({code: 'Z_BUF_ERROR', errno: -5}), 'Z_BUF_ERROR');
	t.is(getSystemCode({code: 'ENOTFOUND', errno: -3008, syscall: 'getaddrinfo'}), 'ENOTFOUND');
	t.is(getSystemCode(undefined), undefined);
});
