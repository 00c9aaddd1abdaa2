/** ava for the native tests, on the compiled files. `run-tests` starts it once per file (native-tests/runner/). */
export default {
	files: ['dist/native-tests/**/*.test.js'],
	workerThreads: false,
	concurrency: 1,
	// The longest time for one test.
	timeout: process.env.HEKAFS_TEST_SIZE === 'full' ? '90m' : '20m',
};
