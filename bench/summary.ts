/** Turns samples into medians, ratios and tables. Pure. */
import {CLIENTS, type Operation, OPERATIONS} from './operations.ts';

/** One run of the client. */
export interface Sample {
	readonly round: number;
	readonly row: string;
	readonly operation: string;
	readonly clients: number;
	readonly perSecond: number;
	readonly p50Us: number;
	/** CPU time of the serving processes per operation. */
	readonly cpuUs: number;
}

/**
 * Returns the median.
 * @throws RangeError if there are no values.
 */
export const median = (values: readonly number[]): number => {
	const sorted = [...values].sort((a, b) => a - b);
	const upper = sorted[sorted.length >> 1];
	const lower = sorted[(sorted.length - 1) >> 1];
	if (upper === undefined || lower === undefined) throw new RangeError('cannot take the median of no values');
	return (upper + lower) / 2;
};

export const geometricMean = (values: readonly number[]): number =>
	Math.exp(values.reduce((sum, value) => sum + Math.log(value), 0) / values.length);

export interface Spread {
	readonly median: number;
	readonly min: number;
	readonly max: number;
}

/** Returns the median, minimum and maximum. */
export const computeSpread = (values: readonly number[]): Spread => ({
	median: median(values),
	min: Math.min(...values),
	max: Math.max(...values),
});

type Metric = 'perSecond' | 'p50Us' | 'cpuUs';

const pick = (
	samples: readonly Sample[],
	row: string,
	operation: string,
	clients: number,
): readonly Sample[] =>
	samples.filter(s => s.row === row && s.operation === operation && s.clients === clients);

/**
 * Returns the spread of the ratio of a metric between two rows. Samples are paired by round, since those were taken
 * seconds apart.
 */
export const ratio = (
	samples: readonly Sample[],
	[row, other]: readonly [string, string],
	operation: string,
	clients: number,
	metric: Metric = 'perSecond',
): Spread =>
	computeSpread(
		pick(samples, row, operation, clients).map(sample => {
			const [same] = pick(samples, other, operation, clients).filter(s => s.round === sample.round);
			return sample[metric] / same![metric];
		}),
	);

/** Filters out the operations that `--only` has excluded. */
const filterMeasured = (samples: readonly Sample[], operations: readonly Operation[]): readonly Operation[] =>
	operations.filter(o => samples.some(s => s.operation === o.name));

/** Returns the geometric mean of the throughput ratios over all operations and client counts. */
export const overallRatio = (samples: readonly Sample[], rows: readonly [string, string]): number =>
	geometricMean(
		CLIENTS.flatMap(clients =>
			filterMeasured(samples, OPERATIONS).map(o => ratio(samples, rows, o.name, clients).median),
		),
	);

/** Formats a number with about three significant digits. */
export const formatNumber = (value: number): string =>
	value >= 99.95 ? Math.round(value).toLocaleString('en-US') : value.toPrecision(value < 1 ? 2 : 3);
/** Formats a spread as `median [min–max]`. */
export const formatSpread = ({median: middle, min, max}: Spread): string =>
	`${formatNumber(middle)} [${formatNumber(min)}–${formatNumber(max)}]`;

/** Formats one line of a Markdown table. */
export const line = (cells: readonly string[]): string => `| ${cells.join(' | ')} |`;
/** Formats a Markdown table. */
export const table = (head: readonly string[], body: ReadonlyArray<readonly string[]>): string =>
	[line(head), line(head.map(() => '---')), ...body.map(line)].join('\n');

/** Formats the single-client latencies, with a line per operation and a column per row. */
export const latencyTable = (samples: readonly Sample[]): string => {
	const rows = [...new Set(samples.map(s => s.row))];
	const latency = (row: string, operation: string): string =>
		formatNumber(median(pick(samples, row, operation, 1).map(s => s.p50Us)));
	return table(
		['median latency in µs, one client', ...rows],
		filterMeasured(samples, OPERATIONS).map(o => [o.title, ...rows.map(row => latency(row, o.name))]),
	);
};

/** Formats the throughput ratios of pairs of rows, with a line per operation and client count. */
export const ratiosTable = (
	samples: readonly Sample[],
	pairs: ReadonlyArray<readonly [string, string]>,
): string => {
	const body = filterMeasured(samples, OPERATIONS).flatMap(o =>
		CLIENTS.map(clients => [
			o.title,
			String(clients),
			...pairs.map(pair => formatSpread(ratio(samples, pair, o.name, clients))),
		]),
	);
	const means = pairs.map(pair => formatNumber(overallRatio(samples, pair)));
	return table(
		['throughput', 'clients', ...pairs.map(([row, other]) => `${row} / ${other}`)],
		[...body, ['**geometric mean**', '', ...means.map(mean => `**${mean}**`)]],
	);
};
