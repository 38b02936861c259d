// The first view: members, charts, and what uses the storage.

import { request, setup, sizes } from './api.js';
import { last, latest, members, quantile, rate, requestRate, role, state } from './cluster.js';
import { bars, button, count, duration, el, link, plain, size, svg, toBytes } from './dom.js';

/** Storage is measured without a click if there are at most so many keys. */
const MEASURED_KEYS = 200000;
const SYNC = 'ringd_sync_duration_seconds';
/** Prefixes in the diagram of the storage. One more area is for the rest. */
const AREAS = 24;
/** Prefixes with a smaller part of the storage belong to the rest. */
const AREA_MIN = 0.01;

export function overview(main, _, signal) {
	const table = el('div.wide');
	const charts = el('div.charts');
	const active = el('div');
	main.append(
		el('h1', 'Overview'),
		table,
		el('h2', 'This member, since you opened this page'),
		charts,
		el(
			'div.columns',
			el('section', el('h2', 'Storage by prefix'), ...[...setup.served].reverse().map(api => storage(api, signal))),
			el('section', el('h2', 'Most active prefixes'), active)
		)
	);
	const update = () => {
		table.replaceChildren(memberTable());
		const own = members.get(state.own);
		if (own?.samples.length) charts.replaceChildren(...CHARTS.map(one => chart(one, own.samples)));
		showActive(active, signal);
	};
	update();
	state.listeners.add(update);
	signal.addEventListener('abort', () => state.listeners.delete(update));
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

/** The prefixes with the most requests to all members. */
async function showActive(box, signal) {
	const counts = new Map();
	let all = 0;
	// With auth, the variables need root.
	for (const { id } of setup.locked.length ? [] : members.values()) {
		const vars = await request(`/ui/vars?member=${id}`, { signal })
			.then(response => response.json())
			.catch(() => ({}));
		const { sampled = 0, prefixes = [] } = vars['ringd.hot_prefixes'] ?? {};
		all += sampled;
		for (const { prefix, count: found } of prefixes) counts.set(prefix, (counts.get(prefix) ?? 0) + found);
	}
	const most = [...counts].sort((one, other) => other[1] - one[1]).slice(0, 10);
	box.replaceChildren(
		most.length
			? bars(most.map(([prefix, found]) => [toBytes(prefix), found / all, `${Math.round((100 * found) / all)} %`]))
			: el('p.note', 'No requests were counted yet. If a login is required, this list stays empty.')
	);
}

/** The storage of one API as a diagram, in which each prefix has an area in proportion to its size. */
function storage(api, signal) {
	const title = `${api === 3 ? 'v3' : 'v2'} API`;
	const box = el('div', el('h3', title), el('p.note', 'Measuring…'));
	const measure = async () => {
		const show = groups => box.replaceChildren(el('h3', title), ...diagram(api, groups));
		try {
			show(await sizes(api, api === 3 ? '' : '/', { signal, progress: show }));
		} catch (error) {
			if (!signal.aborted) box.replaceChildren(el('h3', title), el('p.note', `Not available: ${error.message}`));
		}
	};
	const own = last(members.get(state.own));
	const keys = api === 3 ? own.etcd_debugging_mvcc_keys_total : own.ringd_store_nodes;
	if (keys > MEASURED_KEYS) box.lastChild.replaceChildren(`${count(keys)} keys. `, button('Measure them', measure));
	else measure();
	return box;
}

function diagram(api, groups) {
	if (!groups.length) return [el('p.note', 'No keys.')];
	const sum = (items, field) => items.reduce((total, item) => total + item[field], 0);
	const total = sum(groups, 'bytes');
	const items = groups.filter((item, index) => index < AREAS && item.bytes > total * AREA_MIN);
	const others = groups.slice(items.length);
	if (sum(others, 'bytes') > total * AREA_MIN)
		items.push({ others: others.length, bytes: sum(others, 'bytes'), keys: sum(others, 'keys') });
	const map = el('div.map');
	place(items, total, { x: 0, y: 0, width: 100, height: 100 }, ({ name, others: number, bytes, keys }, area) => {
		const path = !name ? '' : api === 3 ? name : `/${name}/`;
		const label = number ? `${number} more` : path ? plain(path) : 'other keys';
		const title = `${label}: ${size(bytes)}, ${count(keys)} keys`;
		const style = `left:${area.x}%;top:${area.y}%;width:${area.width}%;height:${area.height}%`;
		map.append(el('a', { href: link('keys', { api, path }), title, style }, el('b', label), el('span', size(bytes))));
	});
	return [map, el('p.note', `${count(sum(groups, 'keys'))} keys with ${size(total)}, without old revisions.`)];
}

/** Divides an area among items, largest first, by halving the remaining size along the longer side. */
function place(items, total, area, put) {
	if (items.length === 1) return put(items[0], area);
	let [cut, first] = [1, items[0].bytes];
	while (cut < items.length - 1 && first + items[cut].bytes / 2 < total / 2) first += items[cut++].bytes;
	const part = first / total;
	// The diagram is about twice as wide as high.
	const [side, start] = area.width * 2 > area.height ? ['width', 'x'] : ['height', 'y'];
	const length = area[side] * part;
	place(items.slice(0, cut), first, { ...area, [side]: length }, put);
	place(items.slice(cut), total - first, { ...area, [side]: area[side] - length, [start]: area[start] + length }, put);
	return undefined;
}
