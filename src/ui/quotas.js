// The prefixes that have a quota on this member.

import { limitedPrefixes, members, state } from './cluster.js';
import { el, put, size } from './dom.js';

/** @type {(main: HTMLElement, signal: AbortSignal) => void} */
export function quotas(main, signal) {
	const box = main.appendChild(el('div'));

	const update = () => {
		const rows = limitedPrefixes(members.get(state.own)).map(row);
		put(box, rows.length > 0 && el('section.quotas', el('h2', 'Quotas of prefixes'), el('ol.bars', rows)));
	};
	update();
	state.listeners.add(update);
	signal.addEventListener('abort', () => state.listeners.delete(update));
}

/** @type {(limited: { prefix: string, used: number, quota: number }) => HTMLElement} */
function row({ prefix, used, quota }) {
	return el('li', el('span', prefix), el('meter', { value: used / quota }), `${size(used)} of ${size(quota)}`);
}
