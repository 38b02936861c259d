// Storage and activity below a prefix. A click on a longer prefix zooms in.

import { alternatives } from './access.js';
import { list, request, setup, sizes } from './api.js';
import { last, members, state } from './cluster.js';
import { button, count, el, linkTo, plain, plural, put, shown, size, toBytes, toUrl } from './dom.js';

/** @typedef {{ name: string, keys: number, bytes: number, others?: number }} Group */
/** @typedef {Record<string, number>} Area */

/** Storage is measured without a click if there are at most so many keys. */
const MEASURED_KEYS = 200000;
/** Prefixes in the diagram of the storage. One more area is for the rest. */
const AREAS = 24;
/** Prefixes with a smaller part of the storage belong to the rest. */
const AREA_MIN = 0.01;

/** @type {(below: string) => string} */
const urlOf = below => `#/overview?below=${toUrl(below)}`;

/** @type {(below: string, ...content: unknown[]) => HTMLElement} */
const zoom = (below, ...content) => el('a', { href: urlOf(below) }, ...content);

/** @type {(main: HTMLElement, below: string | undefined, signal: AbortSignal) => Promise<void>} */
export async function prefixes(main, below, signal) {
	const box = el(below === undefined ? 'div' : 'div.zoomed', el('p.note', 'Measuring…'));
	main.append(box);
	const usedApi = last(members.get(state.own)).ringd_store_nodes > 0 ? 2 : 3;
	const parent = below ?? (await commonPrefix(usedApi, signal));
	if (signal.aborted) return;

	const parts = parent.match(/\/?[^/]*\/|[^/]+/g) ?? [];
	const parents = parts.map((part, index) => zoom(parts.slice(0, index + 1).join(''), shown(part)));
	const served = setup.served.filter(api => api === 3 || /^(\/|$)/.test(parent)).reverse();
	const apis = below === undefined && parent ? [usedApi] : served;
	const active = el('div');
	put(
		box,
		parent && el('nav.path', { 'aria-label': 'Prefix' }, zoom('', 'All keys'), parents),
		el(
			'div.columns',
			el('section', el('h2', 'Storage by prefix'), ...apis.map(api => storage(api, parent, signal))),
			el('section', el('h2', 'Most active prefixes'), active)
		)
	);
	if (below !== undefined) box.scrollIntoView();

	const update = () => showActive(active, parent, signal);
	update();
	state.listeners.add(update);
	signal.addEventListener('abort', () => state.listeners.delete(update));
}

/**
 * The directory that has all keys, such as `/registry/`.
 * @type {(api: number, signal: AbortSignal) => Promise<string>}
 */
async function commonPrefix(api, signal) {
	const own = last(members.get(state.own));
	const options = { limit: 3, signal };
	let path = '';
	while (api === 3 || !own.etcd_debugging_mvcc_keys_total) {
		const { entries } = await list(api, path || (api === 2 ? '/' : ''), options).catch(() => ({ entries: [] }));
		// Kubernetes keeps this one key beside its prefix.
		const [only, other] = entries.filter(({ name }) => path || name !== 'compact_rev_key');
		if (other || !only?.dir) break;
		path = api === 2 ? `${path || '/'}${only.name}/` : path + only.name;
	}
	return path;
}

/** @type {(box: HTMLElement, parent: string, signal: AbortSignal) => Promise<void>} */
async function showActive(box, parent, signal) {
	const counts = new Map();
	let all = 0;
	// With auth, the variables have no prefixes.
	for (const { id } of setup.locked.length ? [] : members.values()) {
		const vars = await request(`/ui/vars?member=${id}${parent && `&below=${toUrl(parent)}`}`, { signal })
			.then(response => response.json())
			.catch(() => ({}));
		const { sampled = 0, prefixes: found = [] } = vars['ringd.hot_prefixes'] ?? {};
		if (found.length) all += sampled;
		for (const one of found) counts.set(one.prefix, (counts.get(one.prefix) ?? 0) + one.count);
	}

	const most = [...counts].sort((one, other) => other[1] - one[1]).slice(0, 10);
	const rows = most.map(([text, found]) => {
		const prefix = toBytes(text);
		const name = shown(prefix.slice(parent.length) || prefix);
		// Prefixes of the first level lack their slash.
		const label = parent && !prefix.endsWith('/') ? name : zoom(prefix.replace(/\/?$/, '/'), name);
		return el('li', el('span', label), el('meter', { value: found / all }), `${Math.round((100 * found) / all)} %`);
	});
	const note = 'No requests were counted yet. If a login is required, this list stays empty.';
	put(box, rows.length ? el('ol.bars', rows) : el('p.note', note));
}

/** @type {(api: number, parent: string, signal: AbortSignal) => HTMLElement} */
function storage(api, parent, signal) {
	const path = parent || (api === 3 ? '' : '/');
	const box = el('div', el('p.note', 'Measuring…'));
	/** @param {Group[]} groups */
	const show = groups => put(box, diagram(api, path, groups));
	const measure = () =>
		sizes(api, path, { signal, progress: show }).catch(async error => {
			// The v2 API has no such directory.
			if ([100, 104].includes(error.code)) show([]);
			else if (error.isAboutLogin) put(box, el('p.note', await alternatives(api, urlOf)));
			else put(box, el('p.note', `Not available: ${error.message}`));
		});

	const own = last(members.get(state.own));
	const keys = api === 3 ? own.etcd_debugging_mvcc_keys_total : own.ringd_store_nodes;
	if (keys > MEASURED_KEYS && !parent) put(box, el('p.note', `${count(keys)} keys. `, button('Measure them', measure)));
	else measure();
	return el('div', el('h3', `v${api} API`), box);
}

/** @type {(groups: Group[], field: 'keys' | 'bytes') => number} */
const sum = (groups, field) => groups.reduce((total, group) => total + group[field], 0);

/**
 * Each prefix has an area in proportion to its size.
 * @type {(api: number, path: string, groups: Group[]) => HTMLElement[]}
 */
function diagram(api, path, groups) {
	if (!groups.length) return [el('p.note', 'No keys.')];
	const total = sum(groups, 'bytes');
	const items = groups.filter((item, index) => index < AREAS && item.bytes > total * AREA_MIN);
	const others = groups.slice(items.length);
	if (sum(others, 'bytes') > total * AREA_MIN)
		items.push({ name: '', others: others.length, bytes: sum(others, 'bytes'), keys: sum(others, 'keys') });

	const map = el('div.map');
	place(items, total, { x: 0, y: 0, width: 100, height: 100 }, ({ name, others: number, bytes, keys }, area) => {
		const part = api === 3 ? name : `${name}/`;
		const label = number ? `${number} more` : name ? plain(part) : 'keys at this level';
		const tile = name ? zoom(path + part) : linkTo('keys', { api, path });
		put(tile, el('b', label), el('span', size(bytes)));
		tile.title = `${label}: ${size(bytes)}, ${plural(keys, 'key')}`;
		tile.style.cssText = `left:${area.x}%;top:${area.y}%;width:${area.width}%;height:${area.height}%`;
		map.append(tile);
	});
	const all = linkTo('keys', { api, path }, plural(sum(groups, 'keys'), 'key'));
	return [map, el('p.note', all, ` with ${size(total)}, without old revisions.`)];
}

/**
 * Divides an area among items, largest first, by halving the remaining size along the longer side.
 * @type {(items: Group[], total: number, area: Area, draw: (item: Group, area: Area) => void) => void}
 */
function place(items, total, area, draw) {
	if (items.length === 1) return draw(items[0], area);
	let [cut, first] = [1, items[0].bytes];
	while (cut < items.length - 1 && first + items[cut].bytes / 2 < total / 2) first += items[cut++].bytes;
	const part = first / total;
	// The diagram is about twice as wide as high.
	const [side, start] = area.width * 2 > area.height ? ['width', 'x'] : ['height', 'y'];
	const length = area[side] * part;
	place(items.slice(0, cut), first, { ...area, [side]: length }, draw);
	place(items.slice(cut), total - first, { ...area, [side]: area[side] - length, [start]: area[start] + length }, draw);
	return undefined;
}
