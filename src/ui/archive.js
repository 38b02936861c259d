// Up to when the archives of the members can restore the cluster.

import { last, members, state } from './cluster.js';
import { ago, el, put, time } from './dom.js';

/** An archive that is this many seconds behind has a problem. */
const LATE = 300;

/** @type {(main: HTMLElement, signal: AbortSignal) => void} */
export function archive(main, signal) {
	const box = el('div.archive');
	main.append(box);

	const update = () => {
		const found = [...members.values()].filter(member => member.isConnected && last(member).ringd_archive_enabled);
		const none = 'No member that answers has an archive. --ringd-archive-dir starts a continuous backup.';
		put(box, found.length ? found.map(member => sentence(member.name, last(member))) : el('p.note', none));
	};
	update();
	state.listeners.add(update);
	signal.addEventListener('abort', () => state.listeners.delete(update));
}

/** @type {(name: string, metrics: Record<string, number>) => HTMLElement} */
function sentence(name, { ringd_archive_restorable_timestamp_seconds: until, ringd_archive_age_seconds: age }) {
	const text = until ? ['can restore up to ', time(until * 1000), ` (${ago(until * 1000)}).`] : 'is not complete yet.';
	return el(age > LATE ? 'p.problem' : 'p', `The archive of ${name} `, text, age > LATE && ' See the log of this member.');
}
