/** Fills in a template from one committed state of a member's mount, a follower's directory or a checkout. */
import {readFileSync} from 'node:fs';
import * as z from 'zod';
import {decodeJson} from '../../membership/decode.ts';
import {HekafsError} from '../../system/errors.ts';
import {ignoreSystemError} from '../../system/posix/errno.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {TemplateInputs} from './inputs.ts';
import {fillTemplate, type TemplateHost} from './template.ts';

/** For one attempt, including its reads. */
const TIMEOUT_MS = 30_000;
/** How long further attempts begin while the files change. */
const WAIT_MS = 10_000;
const RETRY_MS = 20;

export interface RenderOptions {
	/** An absolute path. */
	readonly root: string;
	readonly host: TemplateHost;
	readonly timeoutMs?: number;
}

export interface RenderedTemplate {
	readonly text: string;
	/** See `TemplateInputs`. */
	readonly isPrivate: boolean;
	readonly inputs: readonly string[];
}

const statusSchema = z.object({release: z.string().nullable(), isUpdating: z.boolean().optional()});

/** Returns a follower's release; null while its files are none; undefined for any other tree. */
const readRelease = (root: string): string | null | undefined => {
	const bytes = ignoreSystemError(() => readFileSync(`${root}/.hekafs/status.json`));
	if (bytes === undefined) return undefined;
	// A power cut can leave the file empty.
	const status = decodeJson(bytes, statusSchema, Infinity);
	return status.ok && status.value.isUpdating !== true ? status.value.release : null;
};

/**
 * No lookup on a member shows a part of a transaction, so two equal readings are of one state. A follower renames its
 * files one by one, and says so in its status.
 * @param template Absolute, or relative to the root.
 * @throws HekafsError as `fillTemplate`; HEKAFS_BUSY if the files are no committed state in time; system errors.
 */
export const renderTemplate = async (
	template: string,
	{root, host, timeoutMs = TIMEOUT_MS}: RenderOptions,
): Promise<RenderedTemplate> => {
	const attempt = (): RenderedTemplate | undefined => {
		const release = readRelease(root);
		if (release === null) return undefined;
		const inputs = new TemplateInputs(root, host.name);
		const isOneState = (): boolean => inputs.isUnchanged() && readRelease(root) === release;
		try {
			const text = fillTemplate(template, inputs, host, timeoutMs);
			return isOneState() ? {text, isPrivate: inputs.isPrivate, inputs: inputs.files} : undefined;
		} catch (error) {
			// A mix of two states can lack a value that both have.
			if (error instanceof HekafsError && !isOneState()) return undefined;
			throw error;
		}
	};
	const rendered = await pollUntil(attempt, {intervalMs: RETRY_MS, timeoutMs: Math.min(WAIT_MS, timeoutMs)});
	if (rendered !== undefined) return rendered;
	throw readRelease(root) === null
		? new HekafsError('HEKAFS_BUSY', `the follower in ${root} has no complete release`, {
				remedy: `See ${root}/.hekafs/status.json.`,
			})
		: new HekafsError('HEKAFS_BUSY', 'the files of the template change faster than they can be read');
};
