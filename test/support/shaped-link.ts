/** A TCP relay on loopback with the latency and rate of a real link, and a buffer without a limit. */
import {once} from 'node:events';
import {type AddressInfo, connect, createServer, type Server, type Socket} from 'node:net';
import {type ExecutionContext} from 'ava';

/** Applies to each direction. A test may change it at any time. */
export interface LinkShape {
	delayMs: number;
	bytesPerSecond: number;
}

const PACKET_BYTES = 16 * 1024;

/** Listens on loopback until the test ends. @returns The port. */
export const listenDuringTest = async (t: ExecutionContext, server: Server): Promise<number> => {
	const sockets: Socket[] = [];
	server.on('connection', socket => sockets.push(socket.on('error', () => undefined)));
	await once(server.listen(0, '127.0.0.1'), 'listening');
	t.teardown(() => {
		server.close();
		for (const socket of sockets) socket.destroy();
	});
	return (server.address() as AddressInfo).port;
};

/** Starts a relay to a port of loopback. `peakBytes` is the most that has been in flight in one direction. */
export const startShapedLink = async (t: ExecutionContext, target: number, shape: LinkShape) => {
	const link = {port: 0, peakBytes: 0};
	const forward = (from: Socket, to: Socket): void => {
		const queue: Array<{atMs: number; packet: Buffer}> = [];
		let [queuedBytes, freeAtMs] = [0, 0];
		const deliver = (): void => {
			while (queue.length > 0 && queue[0]!.atMs <= performance.now()) {
				const {packet} = queue.shift()!;
				queuedBytes -= packet.length;
				to.write(packet);
			}
			if (queue.length > 0) setTimeout(deliver, Math.max(1, queue[0]!.atMs - performance.now())).unref();
		};
		from
			.setNoDelay()
			.on('error', () => undefined)
			.on('close', () => to.destroy());
		from.on('data', (data: Buffer) => {
			const wasIdle = queue.length === 0;
			for (let at = 0; at < data.length; at += PACKET_BYTES) {
				const packet = data.subarray(at, at + PACKET_BYTES);
				freeAtMs = Math.max(freeAtMs, performance.now()) + (1000 * packet.length) / shape.bytesPerSecond;
				queue.push({atMs: freeAtMs + shape.delayMs, packet});
			}
			link.peakBytes = Math.max(link.peakBytes, (queuedBytes += data.length));
			if (wasIdle) deliver();
		});
	};
	const server = createServer(client => {
		const upstream = connect(target, '127.0.0.1');
		forward(client, upstream);
		forward(upstream, client);
	});
	link.port = await listenDuringTest(t, server);
	return link;
};
