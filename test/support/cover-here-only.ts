/**
 * Loaded through ava's `require`. Disables coverage in subprocesses of tests, where writing it takes longer than the
 * subprocess itself.
 */
delete process.env['NODE_V8_COVERAGE'];
