/** Decides from the results of a check whether this machine is the one that the cluster reaches as this node. Pure. */
import {type Reason} from '../../membership/reason.ts';
import {type MachineClaim, type Sighting} from '../api/machine-protocol.ts';
import {isRenamed, machineReasonFor} from './reasons.ts';

export interface LocationEvidence {
	readonly claim: MachineClaim;
	/** The recorded IP address, if this machine no longer has it, and an address that it has gained since. */
	readonly move: {readonly from: string; readonly to: string | undefined} | undefined;
	/** What this machine itself found at the lost address. */
	readonly atOldAddress: Sighting | undefined;
	/** What each responding member found at its address for this node. */
	readonly sightings: readonly Sighting[];
	/** `sole`: a config server that is a quorum by itself. */
	readonly role: 'client' | 'server' | 'sole';
	/** Whether a member reports a connection to this node's brick. */
	readonly isBrickReached: boolean;
	/** The previous verdict. */
	readonly previous: LocationVerdict;
}

export type LocationVerdict =
	/** Nothing is known against this machine. */
	| {readonly kind: 'unknown'}
	/** A member reached this machine at `ip`. */
	| {readonly kind: 'confirmed'; readonly ip: string}
	/** The node works, but is not healthy. */
	| {readonly kind: 'degraded'; readonly reason: Reason}
	/** The node runs no brick, refuses writes and reads from its mirror. */
	| {readonly kind: 'suspended' | 'duplicate'; readonly reason: Reason};

type Found = Extract<Sighting, {ip: string}>;
const findSighting = (sightings: ReadonlyArray<Sighting | undefined>, found: Found['found']) =>
	sightings.find((each): each is Found => each?.found === found);

/**
 * Judges this machine's location (ADR-0093). A server that has moved is suspended until a member reaches it: it may be
 * a clone whose original is off, and two bricks under one UUID would allow two quorums.
 */
export const judgeLocation = (evidence: LocationEvidence): LocationVerdict => {
	const {claim, move, atOldAddress, sightings, role, isBrickReached, previous} = evidence;
	const own = findSighting(sightings, 'claimant');
	const all = [...sightings, atOldAddress];
	const clone = findSighting(all, 'clone');
	// A clone that has taken over the node's name must not suspend the original.
	const other = findSighting(all, 'other') ?? (move === undefined ? undefined : clone);
	// If members reach both machines, the one that still has the recorded address is the original.
	if (other !== undefined && (move !== undefined || own === undefined))
		return {kind: 'duplicate', reason: machineReasonFor.duplicate(other.address)};
	if (own !== undefined) return {kind: 'confirmed', ip: own.ip};
	const missed = sightings.find(each => each.found === 'nothing');
	// A restart of the original must not activate its clone.
	if (previous.kind === 'duplicate') return previous;
	if (clone !== undefined)
		return {kind: 'degraded', reason: machineReasonFor.addressTaken(claim, clone.address, clone.ip)};
	if (missed === undefined) {
		if (move === undefined) return {kind: 'unknown'};
		const reason = machineReasonFor.addressUnconfirmed(move.from, move.to);
		// A new DHCP lease must not stop a server that needs no other node.
		return {kind: role === 'server' ? 'suspended' : 'degraded', reason};
	}
	const reason = machineReasonFor.addressChanged(claim, missed.address, missed.problem, move?.from);
	if (move !== undefined) return {kind: role === 'client' ? 'degraded' : 'suspended', reason};
	if (role === 'client') return {kind: 'unknown'};
	if (missed.isUnresolved && isRenamed(claim, missed.address)) return {kind: 'degraded', reason};
	return isBrickReached
		? {kind: 'unknown'}
		: {kind: 'degraded', reason: machineReasonFor.notReached(missed.address, missed.problem)};
};
