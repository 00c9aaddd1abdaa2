/** Recognizes credentials by name and format (docs/reference/DEPLOYMENTS.md, "Credentials"). */
import {createPrivateKey} from 'node:crypto';
import {type BytePath, getBaseName} from '../../system/util/byte-path.ts';
import {hasPrivateKey} from './private-keys.ts';

const NAMES = [
	/\.env$|^\.env\./,
	/\.(key|p12|pfx|jks|keytab)$/,
	/(^|\.)(htpasswd|netrc|pgpass)$/,
	/(^|[._-])(passwords?|tokens?|secrets?|credentials|privatekey)(\.(txt|json|ya?ml))?$/,
];
const EXAMPLE_NAME = /(^|[._-])(example|sample|template|dist)([._-]|$)/;

const TEXT_FORMATS = [
	// WireGuard.
	/^[ \t]*(Private|Preshared)Key[ \t]*=[ \t]*[\w+/]{43}=/im,
	// The hashes of htpasswd(1) and crypt(5).
	/^[^\s:]+:(\$(apr1|2[aby]|[156y])\$|\{SHA\})/m,
	// A member of a JSON object, unless its value is empty, a variable or a path.
	/(password|token|secret|api_?key)"\s*:\s*"[^"$<{/]/i,
];

const DER_SEQUENCE = 0x30;
/** Version 3 and the content type of a PFX (RFC 7292), in hexadecimal. */
const PKCS12 = /^30(80|82....)02010330(80|82....)06092a864886f70d0107/;

const isDerKey = (key: Buffer): boolean =>
	(['pkcs8', 'pkcs1', 'sec1'] as const).some(type => {
		try {
			createPrivateKey({key, format: 'der', type});
			return true;
		} catch (error) {
			return (error as NodeJS.ErrnoException).code === 'ERR_MISSING_PASSPHRASE';
		}
	});

const hasCredentialFormat = (content: Buffer): boolean => {
	// A text may begin with that byte too, but has no INTEGER or OBJECT IDENTIFIER right after it.
	const isDer = content[0] === DER_SEQUENCE && content.subarray(2, 10).some(byte => byte === 2 || byte === 6);
	if (isDer && (PKCS12.test(content.toString('hex', 0, 32)) || isDerKey(content))) return true;
	const text = content.toString('latin1');
	return TEXT_FORMATS.some(format => format.test(text));
};

/** As a message names it. */
export type SecretKind = 'private key' | 'credential';

/** Returns what a regular file holds, if that is a secret. The name of an example does not count. */
export const recognizeSecret = (path: BytePath, content: Buffer): SecretKind | undefined => {
	if (hasPrivateKey(content)) return 'private key';
	const name = getBaseName(path).toLowerCase();
	const isNamed = NAMES.some(each => each.test(name)) && !EXAMPLE_NAME.test(name);
	return isNamed || hasCredentialFormat(content) ? 'credential' : undefined;
};
