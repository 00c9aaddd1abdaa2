/** These take longest. Begun last, one of them would keep the run going alone. */
const FIRST = /\/(power-cut|locks|renewed|main-job|odd-clusters|two-nodes|session|growth)\.test\./;

/** ava for the native tests, on the compiled files: one file at a time unless --concurrency says otherwise; the tests of a file take turns by themselves. */
export default {
	files: ['dist/native-tests/**/*.test.js'],
	sortTestFiles: (one, other) => FIRST.test(other) - FIRST.test(one) || one.localeCompare(other),
	workerThreads: false,
	concurrency: 1,
	timeout: '10m',
};
