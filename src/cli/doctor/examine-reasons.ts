/** Turns the reasons that the nodes report into findings, with their texts and remedies unchanged. Pure. */
import {CATALOGUE, type ReasonCode} from '../../membership/catalogue.ts';
import {type Reason} from '../../membership/reason.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {checkObserved, combineResults, notChecked, withFindings} from './examine-machine.ts';
import {listReports} from './examine-reports.ts';
import {explainNotJoined} from './examine-trust.ts';
import {type DoctorCheckResult, type Finding, isTransientReason} from './finding.ts';
import {type Observations} from './observations.ts';

/** The reasons of a degraded node that count as warnings. Its other reasons are problems. */
const WARNINGS: ReadonlySet<ReasonCode> = new Set([
	'server-down',
	'not-reached',
	'heals-pending',
	'heal-stalled',
	'calls-failing',
	'mirror-incomplete',
]);

interface NodeReason {
	readonly reason: Reason;
	readonly uuid: string;
	/** The name of the reporting node; null for this node. */
	readonly on: string | null;
}

/** Builds one finding for each distinct reason, which names all nodes that report it. */
const toFindings = (all: readonly NodeReason[], hostname: string): readonly Finding[] =>
	all.flatMap((first): readonly Finding[] => {
		const {code, text, remedy, subject} = first.reason;
		const same = all.filter(
			({reason}) => reason.code === code && reason.text === text && reason.remedy === remedy,
		);
		if (same[0] !== first) return [];
		return [
			{
				code,
				check: 'agreement',
				severity: WARNINGS.has(code) || CATALOGUE[code].reason === 'detail' ? 'warning' : 'problem',
				subject: subject?.marker ?? subject?.node ?? first.uuid,
				text: `on ${same.map(({on}) => on ?? hostname).join(', ')}: ${text}`,
				why: '',
				remedy: {on: first.on, command: null, text: remedy},
			},
		];
	});

/** Derives from this node's keys and ports the reasons that hekafsd would report if it responded. */
const checkWithoutDaemon = (observed: Observations): DoctorCheckResult => {
	const {self, occupiedPorts} = observed;
	const report = (...reasons: readonly Reason[]): DoctorCheckResult =>
		withFindings(
			...toFindings(
				reasons.map(reason => ({reason, uuid: self.uuid ?? self.hostname, on: null})),
				self.hostname,
			),
		);
	const notJoined = explainNotJoined(observed);
	return combineResults([
		notJoined === undefined ? withFindings() : report(notJoined),
		checkObserved('ports', occupiedPorts, ports =>
			report(
				...ports.map(({port, description}) =>
					(port === self.httpPort ? reasonFor.portInUse : reasonFor.brickDown)(
						`port ${port} is in use by ${description}`,
						port,
					),
				),
			),
		),
	]);
};

/** Lists the reasons of this node and of the members that respond. A transient state makes the check incomplete. */
export const checkReasons = (observed: Observations): DoctorCheckResult => {
	const {report, self} = observed;
	const all = listReports(observed).flatMap(([on, {node, reasons}]) =>
		reasons.map(reason => ({reason, uuid: node.uuid, on})),
	);
	const transient = all.filter(({reason}) => isTransientReason(reason.code));
	const lasting = all.filter(each => !transient.includes(each));
	return combineResults([
		...(report.kind === 'seen'
			? []
			: [checkWithoutDaemon(observed), notChecked('agreement', report.problem)]),
		withFindings(...toFindings(lasting, self.hostname)),
		...toFindings(transient, self.hostname).map(({text}) =>
			notChecked('agreement', `the state is changing; try again shortly (${text})`),
		),
	]);
};
