/** Recognizes credentials by name and format (docs/reference/DEPLOYMENTS.md, "Credentials"). */
import {createPrivateKey} from 'node:crypto';
import {type BytePath, getBaseName} from '../../system/util/byte-path.ts';
import {hasPrivateKey} from './private-keys.ts';

const WORD = '(passwords?|tokens?|secrets?|credentials|(api|private)[_-]?key)';

/** Each has the test that the content must pass too. */
const NAMES: ReadonlyArray<readonly [RegExp, (text: string) => boolean]> = [
	[/\.env(rc)?(\.|$)|(^|\.)(htpasswd|netrc|pgpass|p12|pfx|jks|keytab)$/, () => true],
	// Also the public keys of APT and DNSSEC.
	[/\.key$/, text => !/PUBLIC KEY|\sDNSKEY\s/.test(text)],
	[new RegExp(`${WORD}\\.(json|ya?ml)$`), () => true],
	// Unlike PAM's common-password, or a script.
	[new RegExp(`${WORD}(\\.txt)?$`), text => !text.trim().includes('\n')],
];
const EXAMPLE_NAME = /(^|\.)(example|sample|template|dist)(\.[^.]+)?$/;

const TEXT_FORMATS = {
	'a WireGuard key': /^[ \t]*(Private|Preshared)Key[ \t]*=[ \t]*[\w+/]{43}=/im,
	// As in htpasswd(1) and crypt(5). The user's name is matched last, since every line begins like one.
	'a password hash': /:(?=\$(apr1|2[aby]|[156y])\$|\{SHA\})(?<=^[^\s:]+:)/m,
};

/** The value is one word of ASCII. */
const JSON_MEMBER = /"([\w-]{0,40}?)(password|token|secret|api_?key|auth)"\s*:\s*"([!#-~]+)"/gi;
/** A variable, a path, a version, or a label of a user interface. */
const NO_SECRET = /^([$<{/^~]|\d+\.\d|[A-Z][a-z]*:?$)/;

const findJsonSecret = (text: string): string | undefined => {
	for (const [, prefix, word, value] of text.matchAll(JSON_MEMBER)) {
		// `imagePullSecret` names a secret, and `auth` may name a method.
		const isName = (prefix !== '' || word === 'auth') && /^[a-z_-]+\d?$/.test(value!);
		if (!isName && !NO_SECRET.test(value!)) return `the JSON member "${prefix!}${word!}"`;
	}
	return undefined;
};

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

const findFormat = (content: Buffer, text: string): string | undefined => {
	// A text may begin with that byte too, but has no INTEGER or OBJECT IDENTIFIER right after it.
	const isDer = content[0] === DER_SEQUENCE && content.subarray(2, 10).some(byte => byte === 2 || byte === 6);
	if (isDer && PKCS12.test(content.toString('hex', 0, 32))) return 'the format PKCS #12';
	if (isDer && isDerKey(content)) return 'a private key in DER';
	return Object.entries(TEXT_FORMATS).find(([, format]) => format.test(text))?.[0] ?? findJsonSecret(text);
};

/** Both fields are phrases for messages. */
export interface RecognizedSecret {
	readonly kind: 'private key' | 'credential';
	/** What the file has that marks it. */
	readonly clue: string;
}

/** Returns what a regular file holds, if that is a secret. The name of an example or an empty file does not count. */
export const recognizeSecret = (path: BytePath, content: Buffer): RecognizedSecret | undefined => {
	if (hasPrivateKey(content)) return {kind: 'private key', clue: 'a private key'};
	const [name, text] = [getBaseName(path).toLowerCase(), content.toString('latin1')];
	const isNamed =
		text !== '' &&
		!EXAMPLE_NAME.test(name) &&
		NAMES.some(([pattern, accepts]) => pattern.test(name) && accepts(text));
	const clue = isNamed ? 'the name of a credential' : findFormat(content, text);
	return clue === undefined ? undefined : {kind: 'credential', clue};
};
