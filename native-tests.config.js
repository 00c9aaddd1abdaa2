import {basename} from 'node:path';

/** ava for the native tests, on the compiled files: one file at a time unless --concurrency says otherwise; the tests of a file take turns by themselves. */
export default {
	files: ['dist/native-tests/**/*.test.js'],
	// Not by folder: three clusters at a time hold each other up, and the tests of other folders mostly wait.
	sortTestFiles: (one, other) => basename(one).localeCompare(basename(other)),
	workerThreads: false,
	concurrency: 1,
	timeout: '10m',
};
