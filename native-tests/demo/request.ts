/** `request.js SOCKET ACTION [NODE]`: sends one request to the demo's supervisor and prints the response. */
import {once} from 'node:events';
import {request, type IncomingMessage} from 'node:http';
import {text} from 'node:stream/consumers';
import {describeError, EXIT} from '../../src/system/errors.ts';

const [socketPath, ...words] = process.argv.slice(2);
try {
	const sent = request({socketPath, method: 'POST', path: `/${words.join('/')}`, agent: false}).end();
	const [response] = (await once(sent, 'response')) as [IncomingMessage];
	const body = await text(response);
	if (response.statusCode !== 200) throw new Error(body);
	console.log(body);
} catch (error) {
	console.error(`hekafs-up: ${describeError(error)}`);
	process.exitCode = EXIT.failure;
}
