/** Connects validators and hooks to the daemon's control plane and overlay. */
import {Plugins, type PluginsOptions} from '../delivery/plugin-service.ts';
import {type ControllerState} from '../heal/controller-state.ts';
import {generationsDirectory} from '../heal/gluster-ports.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Overlay} from '../overlay/overlay.ts';
import {recordRejectedWrite} from '../overlay/validation/rejection-record.ts';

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
			'source' | 'peers' | 'peerValidators' | 'validatorsChanged' | 'nameNode' | 'root' | 'changed' | 'log'
		> {
	readonly node: ControllerState;
	readonly overlay: () => Pick<Overlay, 'validate' | 'records'> | undefined;
}

/** Creates the daemon's validators and hooks. Nothing is loaded yet. */
export const createPlugins = (options: DaemonPluginsOptions): Plugins => {
	const {node, backend, run, overlay} = options;
	const setUnusable = node.problems.claim('validators');
	return new Plugins({
		...options,
		reportUnusable: names => setUnusable(names.length > 0 ? reasonFor.validatorsUnusable(names) : undefined),
		getEpoch: () => node.ports.gate.healEpoch,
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
