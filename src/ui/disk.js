// The files of this member by kind.

import { last, members, state } from './cluster.js';
import { el, put, size } from './dom.js';

/**
 * The names of the values of the label `kind`.
 * @type {Record<string, string>}
 */
const NAMES = {
	log: 'Log',
	snapshots: 'Snapshots',
	history: 'Key history',
	kept_changes: 'Changes kept by an erasure',
	index: 'Index of the history',
	replaced: 'Replaced by a rejoin',
	archive_queue: 'Waiting for the archive',
	copies: 'Copies that only you may remove',
	deleting: 'Being deleted'
};

/** @type {(main: HTMLElement, signal: AbortSignal) => void} */
export function disk(main, signal) {
	const box = el('div');
	main.append(el('section.disk', el('h2', 'Disk of this member'), box));

	const update = () => put(box, bars(last(members.get(state.own))));
	update();
	state.listeners.add(update);
	signal.addEventListener('abort', () => state.listeners.delete(update));
}

/** @type {(metrics: { ringd_disk_bytes?: [string, number][], ringd_disk_free_bytes?: number }) => HTMLElement} */
function bars({ ringd_disk_bytes: kinds = [], ringd_disk_free_bytes: free }) {
	const sizes = new Map(kinds.map(([labels, bytes]) => [labels.split('"')[1], bytes]));
	const all = [...sizes.values()].reduce((sum, bytes) => sum + bytes, 0);
	const rows = Object.entries(NAMES).flatMap(([kind, name]) => {
		const bytes = sizes.get(kind);
		return bytes ? [el('li', el('span', name), el('meter', { value: bytes / all }), size(bytes))] : [];
	});
	return el('div', el('ol.bars', rows), free !== undefined && el('p.note', `${size(free)} are free.`));
}
