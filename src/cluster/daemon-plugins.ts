/** Connects validators and hooks to the daemon's private mount, mirror and overlay. */
import {type HookSource} from '../delivery/hooks/hook-service.ts';
import {Plugins, type PluginsOptions} from '../delivery/plugin-service.ts';
import {type ControllerState} from '../heal/controller-state.ts';
import {generationsDirectory} from '../heal/gluster-ports.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Overlay} from '../overlay/overlay.ts';
import {recordRejectedWrite} from '../overlay/validation/rejection-record.ts';
import {DirectoryReader, type ProvedMirror, ProvedTree} from '../store/tree/reader.ts';
import {type BarrierWatcher} from '../store/transaction/barrier-watcher.ts';

/** The settings of hekafsd that concern plugins. */
export interface PluginSettings extends Pick<
	PluginsOptions,
	'plugins' | 'state' | 'validatorTimeoutMs' | 'validatorFailure' | 'validatorUser'
> {
	readonly mountpoint: string;
	readonly run: string;
	readonly backend: {readonly kind: 'gluster'} | {readonly kind: 'local'; readonly directory: string};
}

interface DaemonPluginsOptions
	extends
		PluginSettings,
		Pick<
			PluginsOptions,
			'peers' | 'peerValidators' | 'validatorsChanged' | 'nameNode' | 'root' | 'changed' | 'log'
		> {
	readonly node: ControllerState;
	readonly barriers: Pick<BarrierWatcher, 'isBarred'>;
	/** See `Store.proveMirror`. */
	readonly proveMirror: () => Promise<ProvedMirror | undefined>;
	readonly overlay: () => Pick<Overlay, 'validate' | 'records'> | undefined;
}

const createHookSource = ({node, mountpoint, barriers, proveMirror}: DaemonPluginsOptions): HookSource => ({
	root: mountpoint,
	viewChanged: node.gateChanged,
	// A mount for which the gate is not open may show stale files (invariant P1).
	getView() {
		const {state, generation} = node.ports.gate.view();
		return state === 'open' && generation === node.current?.generation ? node.current : undefined;
	},
	getEpoch: () => node.ports.gate.healEpoch,
	open: async () =>
		new ProvedTree(new DirectoryReader(node.current!.backingFor('plugins')), await proveMirror()),
	isBarred: async paths => barriers.isBarred(paths),
});

/** Creates the daemon's validators and hooks. Nothing is loaded yet. */
export const createPlugins = (options: DaemonPluginsOptions): Plugins => {
	const {node, backend, run, overlay} = options;
	const setUnusable = node.problems.claim('validators');
	return new Plugins({
		...options,
		reportUnusable: names => setUnusable(names.length > 0 ? reasonFor.validatorsUnusable(names) : undefined),
		source: createHookSource(options),
		tasks: node.tasks,
		setHooksReason: node.problems.claim('hooks'),
		scaleInterval: intervalMs => node.scaleInterval(intervalMs),
		tree:
			backend.kind === 'local'
				? {path: backend.directory, holdsMounts: false}
				: {path: generationsDirectory(run), holdsMounts: true},
		publishPatterns: patterns => overlay()?.validate(patterns),
		recordRejection(write) {
			const ring = overlay()?.records;
			if (ring !== undefined) recordRejectedWrite(ring, write);
		},
	});
};
