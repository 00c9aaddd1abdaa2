/** Finds the validators that other members have and this node lacks, as after a server was replaced without its plugins. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type StatusReport} from '../../membership/report.ts';
import {compileGlobs} from '../../system/util/globs.ts';

interface ValidatorIdentity {
	readonly name: string;
	readonly digest?: string | undefined;
	readonly patterns: readonly string[];
}

/** The working validators of one member. */
export interface MemberValidators {
	readonly uuid: NodeUuid;
	readonly host: string;
	readonly validators: readonly ValidatorIdentity[];
}

/** A working validator of other members. */
export interface PeerValidator extends ValidatorIdentity {
	/** The host name of one such member. */
	readonly host: string;
	/** Those of all. Absent from version 0.6.0. */
	readonly hosts?: readonly string[];
}

/** Omits a validator that cannot be loaded, since it may claim every path. */
export const toMemberValidators = ({node, plugins}: StatusReport): MemberValidators => ({
	uuid: node.uuid,
	host: node.hostname,
	validators: (plugins?.validators ?? [])
		.filter(({name}) => !plugins?.problems.some(problem => problem.name === name))
		.map(({name, digest, patterns}) => ({name, ...(digest !== undefined && {digest}), patterns})),
});

/** Lists each distinct validator once. */
export const listPeerValidators = (members: readonly MemberValidators[]): PeerValidator[] => {
	const all = members.flatMap(({host, validators}) => validators.map(each => ({...each, host})));
	return [...Map.groupBy(all, ({name, patterns}) => JSON.stringify([name, patterns])).values()].map(same => ({
		...same[0]!,
		hosts: same.map(({host}) => host).toSorted(),
	}));
};

/** Creates a test for a path that a peer's validator checks, but no local one with the same name or content. */
export const compileUnchecked = (
	peer: PeerValidator,
	local: readonly ValidatorIdentity[],
): ((path: string) => boolean) => {
	const same = local.filter(
		({name, digest}) => name === peer.name || (digest !== undefined && digest === peer.digest),
	);
	const [isCheckedThere, isCheckedHere] = [
		compileGlobs(peer.patterns),
		compileGlobs(same.flatMap(({patterns}) => patterns)),
	];
	return path => isCheckedThere(path) && !isCheckedHere(path);
};
