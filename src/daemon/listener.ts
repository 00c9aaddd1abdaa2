/** Opens the daemon's TCP port and control socket. */
import {startHttpServer, type HttpServer, type HttpServerOptions} from '../cluster/api/server.ts';
import {KeyStore} from '../membership/keys/key-store.ts';
import {reasonFor} from '../membership/reasons.ts';
import {describeError} from '../system/errors.ts';
import {Components} from './compose.ts';
import {type DaemonConfig} from './settings/config.ts';
import {realClock, sleep} from '../system/util/wait.ts';

const RETRY_MS = 1000;

/** Runs the HTTP server, whose sockets the previous daemon may still hold. */
export class DaemonListener {
	readonly #options: HttpServerOptions;
	readonly #log: (text: string) => void;
	#server: HttpServer | undefined;
	#retrying: Promise<void> | undefined;
	#isStopping = false;

	constructor(config: DaemonConfig, keys: KeyStore, {node, cluster, grants, gluster}: Components) {
		this.#log = node.ports.log;
		const setProblem = node.problems.claim('port');
		this.#options = {
			...cluster.handlers,
			grants: grants.service,
			followers: grants.followers,
			fleet: grants.fleet,
			gateway: grants.gateway,
			// Node.js clears IPV6_V6ONLY, so `::` includes IPv4 whatever net.ipv6.bindv6only says.
			tcp: {...config.listen, host: config.listen.host || (gluster.family === 'inet6' ? '::' : '0.0.0.0')},
			socketPath: config.controlSocket,
			credentials: keys,
			onPortInUse: problem =>
				setProblem(problem === undefined ? undefined : reasonFor.portInUse(problem, config.listen.port)),
		};
	}

	/** Listens now. Throws as `startHttpServer`. */
	async listen(): Promise<void> {
		this.#server = await startHttpServer(this.#options);
	}

	/** Listens in the background once the sockets are free, unless that is done already. The mount works meanwhile. */
	listenWhen(socketsFree: Promise<void>): void {
		this.#retrying = socketsFree.then(async () => {
			for (let isLogged = false; this.#server === undefined && !this.#isStopping; isLogged = true) {
				try {
					await this.listen();
				} catch (error) {
					if (!isLogged) this.#log(`cannot listen, retrying: ${describeError(error)}`);
					await sleep(realClock, RETRY_MS);
				}
			}
		});
	}

	/** Closes the sockets if they are open. */
	async close(): Promise<void> {
		await this.#server?.[Symbol.asyncDispose]();
	}

	/** Like `close`, but first ends the attempts of `listenWhen`. */
	async stop(): Promise<void> {
		this.#isStopping = true;
		await this.#retrying;
		await this.close();
	}
}
