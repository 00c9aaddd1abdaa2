/** Recognizes private keys, which no plan prints and no new file shows to other users. */

/** Enough for a header and the start of a key. */
const WINDOW_BYTES = 200;

/**
 * A header of RFC 7468, OpenSSH, OpenPGP, ssh.com or OpenVPN. The end of the line or a key must follow, because a script
 * may search for the header. In JSON, the line ends with `\n`.
 */
const ARMOUR =
	/^BEGIN (?:[A-Z\d ]*PRIVATE KEY(?: BLOCK)?|OpenVPN [\w -]*key(?: V1)?) ?-{4,5}(?:[ \t]*[\r\n]|\\+[rn]|.{0,60}?[A-Za-z\d+/]{40})/s;

/** For the fixed start of each format, whether a text with that start is a key. */
const FORMATS: Readonly<Record<string, (text: string) => boolean>> = {
	'BEGIN ': text => ARMOUR.test(text),
	// `-----BEGIN` in base64, as in a kubeconfig.
	LS0tLS1CRUdJT: text => ARMOUR.test(Buffer.from(text, 'base64').toString('latin1', '-----'.length)),
	'PuTTY-User-Key-File-': text => /^[\w-]+: /.test(text),
	'AGE-SECRET-KEY-1': text => /^[A-Z\d-]{74}/.test(text),
};

/** Whether a content has a private key anywhere, as after a certificate or in a string. */
export const hasPrivateKey = (content: Buffer): boolean => {
	for (const [start, isKey] of Object.entries(FORMATS))
		for (let at = content.indexOf(start); at >= 0; at = content.indexOf(start, at + 1))
			if (isKey(content.toString('latin1', at, at + WINDOW_BYTES))) return true;
	return false;
};

/** Returns the output of a validator or hook, unless it quotes a private key. */
export const hidePrivateKey = (output: string): string =>
	hasPrivateKey(Buffer.from(output)) ? 'its output has a private key, and is not shown' : output;

const PEM_BLOCK = /-----BEGIN [A-Z\d ]+-----\s+M[A-Za-z\d+/]{63}[A-Za-z\d+/=\s]+-----END [A-Z\d ]+-----/g;

/** Whether a file has only keys and certificates in PEM. Unlike for a password, `mayQuotePem` can tell a quote of one. */
export const isOnlyPem = (content: Buffer): boolean =>
	content.toString('latin1').replaceAll(PEM_BLOCK, '').trim() === '';

/** Whether a message has a run of base64. The answer does not depend on any key, and so reveals nothing about one. */
export const mayQuotePem = (message: string): boolean =>
	(message.match(/[A-Za-z\d+/]{16,}/g) ?? []).some(
		run => /[A-Z]/.test(run) && /[a-z]/.test(run) && (run.length >= 32 || /[\d+]/.test(run)),
	);
