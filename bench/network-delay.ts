/** Adds latency between lab hosts in user space, because small kernels lack tc-netem(8). */
import {type Host} from '../native-tests/support/lab/lab-host.ts';

/**
 * Routes the packets for the peers into a TUN device, holds each one for a fixed time, and sends it through eth0.
 * Arguments: the delay in seconds, this host's address, the peers' addresses.
 */
const RELAY = `import collections, fcntl, os, select, socket, struct, subprocess, sys, time
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
delay, address, peers = float(sys.argv[1]), sys.argv[2], sys.argv[3:]
tun = os.open('/dev/net/tun', os.O_RDWR)
fcntl.ioctl(tun, TUNSETIFF, struct.pack('16sH22x', b'delay0', IFF_TUN | IFF_NO_PI))
wire = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
wire.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b'eth0')
# Replies arrive on eth0, which is no longer the route to their sender.
for name in ('all', 'eth0'):
    with open(f'/proc/sys/net/ipv4/conf/{name}/rp_filter', 'w') as file: file.write('0')
subprocess.run(['ip', 'link', 'set', 'delay0', 'up'], check=True)
for peer in peers: subprocess.run(['ip', 'route', 'add', peer, 'dev', 'delay0', 'src', address], check=True)
print('ready', flush=True)
queue = collections.deque()
while True:
    if select.select([tun], [], [], max(0, queue[0][0] - time.monotonic()) if queue else None)[0]:
        packet = os.read(tun, 65536)
        if packet[0] >> 4 == 4: queue.append((time.monotonic() + delay, packet))
    while queue and queue[0][0] <= time.monotonic():
        packet = queue.popleft()[1]
        wire.sendto(packet, (socket.inet_ntoa(packet[16:20]), 0))`;

/**
 * Adds to the round-trip time between every two hosts, until the lab is destroyed. A host still reaches its own brick
 * without delay.
 */
export const addRoundTripTime = async (hosts: readonly Host[], milliseconds: number): Promise<void> => {
	for (const host of hosts) {
		const peers = hosts.filter(other => other !== host).map(({address}) => address);
		const oneWayS = String(milliseconds / 2000);
		const relay = await host.spawn(['python3', '-c', RELAY, oneWayS, host.address, ...peers]);
		await relay.waitForOutput(/ready/);
	}
};
