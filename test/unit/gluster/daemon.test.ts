import test from 'ava';
import {extractErrorMessages, parseLogLine, summarizeFailure} from '../../../src/gluster/daemon.ts';

const LOG = `[2026-11-23 06:48:13.658485 +0000] W [MSGID: 115024] [server.c:1337:server_init] 0-server: volfile-id argument not given. [{errno=22}]
[2026-11-23 06:48:13.658572 +0000] E [MSGID: 138001] [index.c:2427:init] 0-index: Failed to find parent dir (/b/.glusterfs) of index basepath /b/.glusterfs/indices. [No such file or directory]
[2026-11-23 06:48:03.278525 +0000] E [socket.c:938:__socket_server_bind] 0-tcp.server: binding to  failed: Cannot assign requested address
[2026-11-23 06:48:03.278525 +0000] E [socket.c:938:__socket_server_bind] 0-tcp.server: binding to  failed: Cannot assign requested address
+------------------------------------------------------------------------------+
  1: volume posix
[2026-11-23 06:48:03.279722 +0000] C [glusterfsd.c:1458:x] 0-: critical
`;

test('parses level, translator and message', t => {
	t.deepEqual(parseLogLine(LOG.split('\n')[0]!), {
		level: 'W',
		from: '0-server',
		message: 'volfile-id argument not given. [{errno=22}]',
	});
	t.is(parseLogLine('  1: volume posix'), undefined);
});

test('extracts distinct error messages in order', t => {
	t.deepEqual(extractErrorMessages(LOG), [
		'Failed to find parent dir (/b/.glusterfs) of index basepath /b/.glusterfs/indices. [No such file or directory]',
		'binding to  failed: Cannot assign requested address',
		'critical',
	]);
	t.deepEqual(extractErrorMessages(''), []);
});

test('summarizes known causes in plain words', t => {
	t.is(
		summarizeFailure(1, ['Initialization failed', 'cannot open /dev/fuse (No such file or directory)']),
		'/dev/fuse is missing or cannot be opened',
	);
	t.is(summarizeFailure(1, ['mkdir failed [No space left on device]']), 'the disk is full');
	t.is(
		summarizeFailure(1, ['could not load private key at /x']),
		'a TLS certificate or key cannot be loaded',
	);
});

test('reports only the exit code for an unknown cause', t => {
	t.is(summarizeFailure(255, extractErrorMessages(LOG)), 'GlusterFS failed with exit code 255');
	t.is(summarizeFailure(0, []), 'GlusterFS exited unexpectedly');
});
