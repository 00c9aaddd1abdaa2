/** Serves followers, and makes those of all members known to deployments, rollouts, `status` and `purge`. */
import {type RelayedTurns} from '../rollout/hook-turn.ts';
import {identifyFollower} from './protocol.ts';
import {type DeliveryBody, type DeliveryReply, type FollowerRequest} from '../rollout/endpoints.ts';
import {type FollowerContext, FollowerHub, type FollowerHubOptions} from './follower-hub.ts';
import {FollowerList, type FollowerListOptions} from '../rollout/follower-list.ts';
import {TurnRelay, type TurnRelayOptions} from '../rollout/turn-relay.ts';
import {computeHookScope} from '../rollout/turn-table.ts';

export type FollowerServiceOptions = FollowerHubOptions &
	Omit<TurnRelayOptions & FollowerListOptions, 'listGrants' | 'source'>;

/** The followers of the cluster. Without a grant, it sends no request. */
export class FollowerService {
	readonly hub: FollowerHub;
	readonly turns: TurnRelay;
	readonly known: FollowerList;

	constructor(options: FollowerServiceOptions) {
		this.hub = new FollowerHub(options);
		this.turns = new TurnRelay(options, id => this.hub.sendHeartbeat(id));
		this.known = new FollowerList(options, async question => this.hub.list(question));
	}

	/** The endpoints for followers. */
	readonly handlers = {
		'/v1/grant/follow': (
			request: FollowerRequest<'follow'>,
			context: FollowerContext,
		): AsyncGenerator<Buffer> => this.hub.stream(request, context),
		'/v1/grant/report': (request: FollowerRequest<'report'>, context: FollowerContext): object => {
			this.hub.addReport(request, context);
			if (request.answers.some(({answer}) => answer.isComplete))
				this.known.noteAnswer(identifyFollower(context.grant.id, context.machine, request.instance));
			return {};
		},
		'/v1/grant/turn': async (
			{instance, patterns, parallel, ...turn}: FollowerRequest<'turn'>,
			{grant, machine}: FollowerContext,
		): Promise<RelayedTurns> => {
			const node = identifyFollower(grant.id, machine, instance);
			const record = {
				...turn,
				node,
				grant: grant.id,
				readable: grant.read,
				scope: computeHookScope(patterns, grant.read),
			};
			return this.turns.addFollowerTurn(record, parallel);
		},
	};

	/** Handles `/v1/peer/followers`. */
	async listOwn(request: DeliveryBody<'/v1/peer/followers'>): Promise<DeliveryReply<'/v1/peer/followers'>> {
		return this.known.listOwn(request);
	}

	/** Handles `/v1/peer/follower-turns`. */
	exchangeTurns({
		records,
	}: DeliveryBody<'/v1/peer/follower-turns'>): DeliveryReply<'/v1/peer/follower-turns'> {
		return this.turns.exchange({records});
	}
}
