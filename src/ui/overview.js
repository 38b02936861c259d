// The first view: members, charts, and what uses the storage.

import { showLastAccident } from './accident.js';
import { archive } from './archive.js';
import { last, latest, members, quantile, rate, requestRate, role, state } from './cluster.js';
import { disk } from './disk.js';
import { count, duration, el, size, svg } from './dom.js';
import { prefixes } from './prefixes.js';
import { quotas } from './quotas.js';

const SYNC = 'ringd_sync_duration_seconds';

export function overview(main, parameters, signal) {
	const table = el('div.wide');
	const charts = el('div.charts');
	main.append(el('h1', 'Overview'), table);
	archive(main, signal);
	// A zoom into a prefix isn't worth another search. The timeline reports problems of the history.
	if (parameters.below === undefined) showLastAccident(main.appendChild(el('div.accident')), signal).catch(() => {});
	main.append(el('h2', 'This member, since you opened this page'), charts);
	const update = () => {
		table.replaceChildren(memberTable());
		const own = members.get(state.own);
		if (own?.samples.length) charts.replaceChildren(...CHARTS.map(one => chart(one, own.samples)));
	};
	update();
	state.listeners.add(update);
	signal.addEventListener('abort', () => state.listeners.delete(update));
	prefixes(main, parameters.below, signal);
	quotas(main, signal);
	disk(main, signal);
}

/** Columns with an explanation, and a function of the metrics, the last two samples and the newest log entry. */
const COLUMNS = [
	['Term', 'Number of elections so far', now => now.ringd_raft_term],
	[
		'Behind',
		'Writes that this member has not applied yet',
		(now, _, newest) => count(Math.max(0, newest - now.etcd_server_proposals_applied_total))
	],
	['Requests/s', 'Requests about keys', (_, pair) => (pair ? count(requestRate(pair)) : '…')],
	[
		'Disk sync',
		'Time until a write is on the disk: half of the syncs, and 99 % of them, take at most this long',
		(_, pair) => (pair ? [0.5, 0.99].map(part => duration(quantile(SYNC, part, pair))).join(' / ') : '…')
	],
	[
		'Watchers',
		'Clients that are notified of changes',
		now => count(now.etcd_debugging_store_watchers + now.etcd_debugging_mvcc_watcher_total)
	],
	['Connections', null, now => count(now.ringd_connections)],
	['Memory', null, now => size(now.process_resident_memory_bytes)],
	['Data', 'Size of all keys and values, including old revisions', now => size(now.etcd_mvcc_db_total_size_in_bytes)]
];

function memberTable() {
	const all = [...members.values()];
	const newest = Math.max(...all.map(member => last(member).etcd_server_proposals_committed_total ?? 0));
	const title = ([name, help]) => el('th', { scope: 'col', title: help }, name);
	const row = member => {
		const isOwn = member.id === state.own;
		const isLink = !isOwn && /^https?:/.test(member.url);
		return el(
			'tr',
			el(
				'th',
				{ scope: 'row' },
				isLink ? el('a', { href: `${member.url}/ui/`, rel: 'noreferrer' }, member.name) : member.name,
				isOwn && el('small', ' (this one)')
			),
			el('td', { 'data-label': 'Role', class: role(member).replace(' ', '-') }, role(member)),
			COLUMNS.map(([name, , value]) =>
				el('td', { 'data-label': name }, member.isConnected ? value(last(member), latest(member), newest) : '–')
			)
		);
	};
	const titles = [['Member'], ['Role'], ...COLUMNS].map(title);
	return el('table.members', el('thead', el('tr', titles)), el('tbody', all.map(row)));
}

/** Charts with a function of two samples, and the format of its results. */
const CHARTS = [
	['Requests per second', requestRate, count],
	['Slowest 1 % of disk syncs', pair => quantile(SYNC, 0.99, pair) ?? 0, duration],
	[
		'Processor',
		pair => rate(metrics => 100 * metrics.process_cpu_seconds_total, pair),
		value => `${Math.round(value)} %`
	],
	['Memory', ([, now]) => now.metrics.process_resident_memory_bytes, size]
];

/** A line chart from the first samples until now. */
function chart([title, valueOf, format], samples) {
	const [width, height] = [300, 70];
	const values = samples.slice(1).map((now, index) => valueOf([samples[index], now]));
	const last = format(values.at(-1) ?? 0);
	const most = Math.max(...values, 1e-9);
	const begin = samples[1]?.time;
	const length = samples.at(-1).time - begin;
	const x = index => ((samples[index + 1].time - begin) / length) * width;
	const y = value => height - 3 - (value / most) * (height - 6);
	const line = length > 0 && values.map((value, index) => `${x(index).toFixed(1)},${y(value).toFixed(1)}`).join(' ');
	return el(
		'figure',
		el('figcaption', title, el('b', last)),
		svg(
			'svg',
			{ viewBox: `0 0 ${width} ${height}`, 'aria-hidden': 'true', preserveAspectRatio: 'none' },
			line && svg('polygon', { points: `0,${height} ${line} ${width},${height}` }),
			line && svg('polyline', { points: line })
		),
		line && el('small', el('span', `${duration(length / 1000)} ago`), el('span', `highest ${format(most)}`))
	);
}
