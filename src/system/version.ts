/** The HekaFS version, read from package.json. */
import {readFileSync} from 'node:fs';
import {ignoreSystemError} from './posix/errno.ts';

/** From src/system/ and dist/bin/, then from dist/src/system/. */
const CANDIDATES = ['../../package.json', '../../../package.json'];

const readVersion = (): string => {
	for (const candidate of CANDIDATES) {
		const text = ignoreSystemError(() => readFileSync(new URL(candidate, import.meta.url), 'utf8'));
		const {version} = JSON.parse(text ?? '{}') as {readonly version?: string};
		if (version !== undefined) return version;
	}
	return '0.0.0';
};

export const VERSION = readVersion();
