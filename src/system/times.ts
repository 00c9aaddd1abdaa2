/**
 * The times that several parts of hekafsd depend on, in ms. A few base values determine the others. A protocol's own
 * constants stay beside the protocol.
 */
import {ok} from 'node:assert';

/** GlusterFS' `ping-timeout`: a server whose process does not respond for this long counts as down. */
const pingTimeoutMs = 4000;
/** TCP_USER_TIMEOUT of all brick connections: the time to detect a partitioned or powered-off host (GLUSTER.md G4). */
const lostHostMs = 3000;
/** How often a GlusterFS client tries to reconnect. It has no option for this (GLUSTER.md G5). */
const reconnectMs = 3000;
/** How long a new mount waits for a server that does not respond at all (`afr_notify` in GlusterFS 10.3). */
const firstConnectMs = 10_000;
/** The interval between the control loop's ticks on a healthy node. */
const tickMs = 1000;
/** A probe of the mount that takes longer marks the mount as unresponsive. */
const probeTimeoutMs = 2000;
/** A node without users runs background work this many times less often. */
export const IDLE_FACTOR = 3;

/** Sending anything restarts the ping timer (`rpc-clnt-ping`), so it needs up to two periods. */
const hungServerMs = 2 * pingTimeoutMs;
const unresponsiveGraceMs = hungServerMs + 2 * probeTimeoutMs;
const stuckMs = unresponsiveGraceMs + reconnectMs;

const lockGraceMs = 3 * tickMs;
const grantPingMs = 5 * tickMs;

export const times = {
	pingTimeoutMs,
	lostHostMs,
	hungServerMs,
	reconnectMs,
	tickMs,
	probeTimeoutMs,
	/** How often a job that events wake runs without one. */
	fallbackMs: 30_000,
	/** How often the scan stamp and the journals are read in any case, so that the mirror converges without readers or hints. */
	mirrorCheckMs: 10 * tickMs,
	/** Changes that are at most this far apart count as periodic: their writer stays announced, and its journal is polled. */
	periodicMs: 12_000,
	/** How often the self-heal daemon sweeps its brick's indices, unless they are known to be empty. */
	sweepMs: 5000,
	/** The interval between ticks while a node is not healthy. */
	busyTickMs: tickMs / 2,
	/** The interval between the probes of a healthy node, and between its ticks if it has no users. */
	idleProbeMs: IDLE_FACTOR * tickMs,
	/** An open gate reads as `switching` after this long without renewal. */
	gateLeaseMs: 5000,
	/** Writers wait this long for a mount that is unresponsive, or that fails although a quorum is reachable. */
	unresponsiveGraceMs,
	/** A mount that is unresponsive this long is replaced, and a brick that stays disconnected is restarted. */
	stuckMs,
	/** The timeout for verifying a new mount, whose bricks may be restarting. */
	verifyMountMs: firstConnectMs + stuckMs,
	/**
	 * How long a failure of the mount counts as transient. When a brick returns during writes, GlusterFS 10.3 fails the
	 * whole mount for up to 1.5 s ("no read subvols for /"), and a client that has lost its only brick has to reconnect.
	 */
	failureGraceMs: reconnectMs + probeTimeoutMs,
	/** How long reads wait for the first mount even if no quorum is reachable, since the servers may be starting too. */
	startGraceMs: 5000,
	/**
	 * The shortest wait of reads for an unresponsive mount: until the client has dropped a lost host and a probe has shown
	 * that. The bricks are stopped for about as long in a server set change.
	 */
	staleMirrorWaitMs: lostHostMs + probeTimeoutMs + tickMs,
	/** How long a reply waits for the mirror's marks to reach the local disk. A slower disk counts as stalled. */
	markWaitMs: tickMs,
	/** How often those marks are compared with the mirror, while there are any. */
	markPollMs: tickMs / 10,
	/** How long writes wait for the first answer about a lost brick, if the connected servers' hekafsd is silent. */
	witnessWaitMs: 2 * lostHostMs,
	/** In a hook's rollout, a node that has not responded after this long counts as last seen. */
	turnRequestMs: lostHostMs,
	/** A claim of a turn that has taken this long is repeated, because the claiming process may have been frozen. */
	turnClaimMs: 2 * lostHostMs,
	/** A turn expires unless its run starts within this time, which includes a scan that may wait for a new mount. */
	turnStartMs: 2 * stuckMs,
	/** A node that has been silent or cut off for this long since its run began has failed. A restart of its network is faster. */
	turnLostMs: stuckMs,
	/** The timeout of a request to connect back, which waits for the timeout of its own connections. */
	linkTestMs: 2 * lostHostMs,
	/** The shortest interval at which a node polls the others during a rollout. */
	turnPollMs: tickMs / 4,
	/** Each waiting node asks all others, so that interval grows with the cluster. */
	turnPollPerNodeMs: tickMs / 20,
	/** Likewise for each waiting follower, which asks only its member. */
	turnPollPerFollowerMs: tickMs / 200,
	/** How often a follower reports while it takes part in a rollout, or a deployment waits for it. */
	followerKeepaliveMs: stuckMs / 5,
	/** How often a member confirms to an idle follower that its release is current. */
	followerHeartbeatMs: 10 * tickMs,
	/** The holder of a grant counts its member as down if that sends nothing between two pings. */
	grantPingMs,
	/** How long the data that is in flight between a member and a holder takes to arrive, so how late a ping can be. */
	grantQueueMs: grantPingMs / 3,
	/** How long a follower needs to notice a silent member, to try it once more, and to reach the next. */
	followerFailoverMs: 2 * grantPingMs + 2 * lostHostMs,
	/** `hfs_config lock` ends its command if the lock has not been confirmed for this long, which outlasts a hung server. */
	lockLeaseMs: unresponsiveGraceMs,
	/** The time between SIGTERM and SIGKILL for that command. */
	lockGraceMs,
	/** A hekafsd that is silent for this long after it has confirmed a lock is killed. The command has ended by then. */
	lockHangMs: unresponsiveGraceMs + lockGraceMs + tickMs,
	/** How often a standby asks for the lock, and the longest pause between the attempts of any other waiter. */
	lockPollMs: tickMs / 2,
	/**
	 * How long the next holder waits if the previous one has not released the lock. A client can confirm a lock until its
	 * kernel has noticed a partition, and SIGKILL may come a tick late.
	 */
	lockDelayMs: lostHostMs + unresponsiveGraceMs + lockGraceMs + 2 * tickMs,
} as const;

ok(times.idleProbeMs + probeTimeoutMs <= times.gateLeaseMs, 'one slow probe would close the gate (P6)');
ok(lostHostMs + tickMs <= pingTimeoutMs, 'a lost host would be detected no sooner than a hung server (G4)');
ok(times.failureGraceMs <= unresponsiveGraceMs, 'writes would fail while reads still wait (P6)');
ok(times.staleMirrorWaitMs <= unresponsiveGraceMs, 'reads would wait behind a refusing gate (P4)');
ok(times.turnRequestMs < times.turnClaimMs, 'one unreachable node would stop a rollout (P23)');
ok(times.turnClaimMs + stuckMs <= times.turnStartMs, 'a turn would expire while its scan waits (P23)');
ok(
	times.turnClaimMs + times.turnRequestMs < times.turnLostMs,
	'a correction would count as the failed release (P23)',
);
ok(hungServerMs + 2 * tickMs < times.lockLeaseMs, 'a hung server would end a locked command (P11)');
ok(2 * times.grantQueueMs < grantPingMs, 'a transfer on a slow link would count as a lost member');
ok(pingTimeoutMs % 1000 === 0 && lostHostMs % 1000 === 0, 'GlusterFS takes whole seconds');

/** The user's settings that the guarantees depend on. */
interface Timeouts {
	readonly writeWaitMs: number;
	readonly deadlineMs: number;
	readonly deadlines: {readonly readsMs?: number | undefined; readonly writesMs?: number | undefined};
}

/** Returns a warning for each setting that is too short for a guarantee. Failing sooner is a legitimate choice. */
export const checkTimeouts = ({writeWaitMs, deadlineMs, deadlines}: Timeouts): readonly string[] => {
	const {readsMs, writesMs} = deadlines;
	const check = (flag: string, ms: number, neededMs: number, effect: string): readonly string[] =>
		ms >= neededMs ? [] : [`with ${flag} ${ms / 1000}, ${effect}; that needs at least ${neededMs / 1000}`];
	const writesFail = 'writes may not survive a hung config server (guarantee P6)';
	return [
		// The wait begins when a probe times out, and ends with the first probe after the client has dropped the server.
		...check('--write-wait', writeWaitMs, hungServerMs - probeTimeoutMs + tickMs, writesFail),
		...check(
			writesMs === undefined ? '--deadline' : '--write-deadline',
			writesMs ?? deadlineMs,
			hungServerMs + tickMs,
			writesFail,
		),
		// The switch to the mirror follows the first probe after the client has dropped the servers.
		...check(
			readsMs === undefined ? '--deadline' : '--read-deadline',
			readsMs ?? deadlineMs,
			hungServerMs + tickMs,
			'reads may not continue from the mirror in time when quorum is lost (guarantee P4)',
		),
	];
};
