/** Checks that this node's daemons listen on IPv6 if necessary. Pure. */
import {isIPv6} from 'node:net';
import {withFindings} from './examine-machine.ts';
import {type DoctorCheckResult, createFinding, localRemedy, type Remedy} from './finding.ts';
import {type Observations} from './observations.ts';
import {GLUSTERD_VOLFILE} from '../../gluster/address-family.ts';
import {preferIpv4} from '../../membership/address.ts';
import {hfsConfigCommand, startGlusterdCommand} from './commands.ts';

/** Replaces the option, whether it is missing, commented out or set to `inet`. */
const SET_INET6 = `sed -i -e '/transport.address-family/d' -e '/^end-volume/i option transport.address-family inet6' ${GLUSTERD_VOLFILE}`;

/** Explains why the cluster cannot work over IPv4 alone; undefined if it can. */
const explainIpv6Need = ({self, names, members}: Observations): string | undefined => {
	// A node with peers may merely have lost its IPv4 address.
	if (isIPv6(self.address) && names.every(({node}) => node === null))
		return 'this machine has no IPv4 address';
	const peer = names.find(({node, addresses}) => node !== null && isIPv6(preferIpv4(addresses)[0] ?? ''));
	if (peer !== undefined) return `${peer.name} is reachable only over IPv6`;
	const caller = (members.kind === 'seen' ? members.value : []).find(
		({reach}) =>
			reach.kind === 'seen' &&
			reach.value.addresses.some(({uuid, address}) => uuid === self.uuid && isIPv6(address)),
	);
	return caller && `${caller.name} has only an IPv6 address for this node`;
};

const enableIpv6Remedy = ({self, ipv4Only = [], keys}: Observations): Remedy => {
	if (ipv4Only.includes('listen'))
		return localRemedy(
			null,
			`Change hekafsd's \`listen\` setting to :${self.httpPort}, and restart hekafsd.`,
		);
	const isUnset = ipv4Only.includes('glusterd.vol');
	const stopGlusterd = self.units.includes('glusterd')
		? ''
		: 'while kill $(pgrep -x --ns $$ --nslist pid glusterd) 2>/dev/null; do sleep 1; done && ';
	const restartHekafsd =
		self.runIsDefault && self.units.includes('hekafsd')
			? 'systemctl restart hekafsd'
			: hfsConfigCommand(self, 'reload');
	// hekafsd restarts by itself until it has joined.
	const hasJoined = keys.kind === 'unseen' || keys.value.kind !== 'no-keyring';
	const commands = [
		...(isUnset ? [SET_INET6] : []),
		...(isUnset || ipv4Only.includes('glusterd') ? [stopGlusterd + startGlusterdCommand(self)] : []),
		...(hasJoined && (isUnset || ipv4Only.includes('hekafsd')) ? [restartHekafsd] : []),
	];
	return localRemedy(
		commands.join(' && ') || null,
		`Every node needs IPv6 in its kernel and \`option transport.address-family inet6\` in ${GLUSTERD_VOLFILE}. glusterd and hekafsd read the option when they start.`,
	);
};

const IPV4_ONLY_TEXTS = {
	'glusterd.vol': 'glusterd.vol does not enable IPv6',
	listen: "hekafsd's `listen` setting is an IPv4 address",
	glusterd: 'glusterd listens only on IPv4',
	hekafsd: 'hekafsd listens only on IPv4',
};

/** Reports a node that needs IPv6, but accepts only IPv4. */
export const checkAddressFamily = (observed: Observations): DoctorCheckResult => {
	const {self, ipv4Only: [cause] = []} = observed;
	const need = explainIpv6Need(observed);
	if (self.backend === 'local' || need === undefined || cause === undefined) return withFindings();
	return withFindings(
		createFinding(
			'ipv6-disabled',
			self.uuid ?? self.hostname,
			`${need}, but ${IPV4_ONLY_TEXTS[cause]}`,
			enableIpv6Remedy(observed),
		),
	);
};
