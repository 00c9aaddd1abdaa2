/** Ends this process, also where Node.js can't. */
import {constants} from 'node:os';
import {bind} from './libc.ts';

const sysExit = bind<(code: number) => number>('void _exit(int code)');
const sysAlarm = bind<(seconds: number) => number>('unsigned int alarm(unsigned int seconds)');
const sysSignal = bind<(signal: number, handler: number) => number>(
	'uintptr_t signal(int signal, uintptr_t handler)',
);

/** asm-generic/signal-defs.h */
const SIG_DFL = 0;
/** An exit takes milliseconds. The rest is for a machine that is overloaded. */
const EXIT_LIMIT_S = 10;

/** Ends this process without any of the clean-up that Node.js does. */
export const exitAtOnce = (code: number): void => void sysExit(code);

/**
 * Has the kernel end this process with SIGALRM if its exit hangs. An exiting Node.js waits for all its threads and runs no timers. A thread
 * may be in a dead mount, and Node.js 24 was seen to wait for one of V8's for ever.
 */
export const limitExit = (): void => {
	process.on('exit', () => {
		// execa listens for this signal while a program runs, and no listener is called any more.
		sysSignal(constants.signals.SIGALRM, SIG_DFL);
		sysAlarm(EXIT_LIMIT_S);
	});
};
