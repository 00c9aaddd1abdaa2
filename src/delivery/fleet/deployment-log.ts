/** The recent deployments and their paths, by which releases are named. It outlasts the journals. Pure. */
import * as z from 'zod';
import {sanitizeText} from '../../membership/decode.ts';
import {type Commit} from '../../store/watch/source.ts';
import {type BytePath, getParentPath, listOutermost, toBytePath} from '../../system/util/byte-path.ts';
import {summarizePaths} from '../rollout/path-summary.ts';
import {pathSchema} from '../rollout/protocol.ts';
import {intersectPaths} from '../rollout/turn-table.ts';
import {deploymentSchema, type NamedDeployment} from './protocol.ts';

const DEPLOYMENTS_MAX = 500;
/** Each entry of the roster repeats a deployment's texts. */
const TEXT_CHARS = 120;

export const loggedDeploymentsSchema = z.array(
	z.object({deployment: deploymentSchema, paths: z.array(pathSchema).readonly()}),
);
type LoggedDeployment = z.output<typeof loggedDeploymentsSchema>[number];

const identifyPlace = ({deployment, paths}: LoggedDeployment): string =>
	[deployment.top, ...new Set(paths.map(getParentPath))].join('\0');

export class DeploymentLog {
	/** Oldest first. */
	readonly all: LoggedDeployment[];
	/** Counts the changes. */
	revision = 0;
	readonly #latest = new Map<BytePath, NamedDeployment | undefined>();

	constructor(saved: readonly LoggedDeployment[] = []) {
		this.all = [...saved];
	}

	/** A transaction can arrive in parts, more than once, and after later ones. */
	add({id, note, timeMs, paths}: Commit): void {
		const known = this.all.find(({deployment}) => deployment.id === id);
		const merged = summarizePaths(listOutermost([...(known?.paths ?? []), ...paths.keys()]));
		if (known?.paths.join('\0') === merged.join('\0')) return;
		if (known === undefined) {
			const [author, message] = [note.author, note.message].map(text => sanitizeText(text, TEXT_CHARS));
			const top = toBytePath(Buffer.from(note.top));
			const deployment = {id, verb: note.verb, top, author: author!, message: message!, timeMs};
			const position = this.all.findLastIndex(each => each.deployment.timeMs <= timeMs) + 1;
			this.all.splice(position, 0, {deployment, paths: merged});
		} else known.paths = merged;
		if (this.all.length > DEPLOYMENTS_MAX) this.#prune();
		this.#latest.clear();
		this.revision++;
	}

	/** Returns the last deployment that has changed anything at or below a path. */
	findLatest(path: BytePath): NamedDeployment | undefined {
		return this.#latest.getOrInsertComputed(path, () => this.findUntil(path, Infinity));
	}

	/** Like `findLatest`, but ignores the deployments after a time. */
	findUntil(path: BytePath, untilMs: number): NamedDeployment | undefined {
		return this.all.findLast(
			({deployment, paths}) => deployment.timeMs <= untilMs && intersectPaths([path], paths).length > 0,
		)?.deployment;
	}

	/** Removes a fifth, and first those with a successor, so that a busy directory does not displace the others. */
	#prune(): void {
		const lastOfPlace = new Set(new Map(this.all.map(each => [identifyPlace(each), each])).values());
		const removed = new Set(
			this.all
				.toSorted((a, b) => Number(lastOfPlace.has(a)) - Number(lastOfPlace.has(b)))
				.slice(0, DEPLOYMENTS_MAX / 5),
		);
		this.all.splice(0, Infinity, ...this.all.filter(each => !removed.has(each)));
	}
}
