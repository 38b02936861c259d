// The key browser: a list of keys, and the value of one of them.

import { alternatives } from './access.js';
import { call, decode, isReadOnly, list, permissions, readAvailable, setup } from './api.js';
import { last, members, state } from './cluster.js';
import { secretNote } from './diff.js';
import {
	button,
	copy,
	count,
	dialog,
	duration,
	el,
	field,
	go,
	link,
	linkTo,
	plain,
	put,
	shortened,
	shown,
	size,
	time,
	toArray,
	toBytes,
	toText,
	visible
} from './dom.js';
import { copyAll, deleteAll, deleteKey, editor } from './edit.js';
import { shortYaml } from './kubernetes.js';
import { openRestore } from './restore.js';

const PAGE = 200;
/** Longer values are shown in part, because browsers need seconds for a megabyte of text. */
const SHOWN_BYTES = 64 * 1024;

/** The API with keys: v3 if both or none have keys. */
function usedApi() {
	const metrics = last(members.get(state.own));
	const hasTree = setup.served.includes(2) && metrics.ringd_store_nodes > 0;
	return hasTree && !metrics.etcd_debugging_mvcc_keys_total ? 2 : 3;
}

/** The directory of a key, with a slash at the end. */
export const parentOf = key => key.slice(0, key.lastIndexOf('/', key.length - 2) + 1);

/** Directories of the v2 API end with a slash, but v3 prefixes can be any text. */
export const folder = (api, path) => (api === 2 && !path.endsWith('/') ? `${path}/` : path);

export async function keys(main, parameters, signal) {
	const api = Number(parameters.api) || usedApi();
	const { key, find, from } = parameters;
	const path = parameters.path ?? (api === 2 ? parentOf(key ?? '') || '/' : parentOf(key ?? ''));
	const place = { api, path, find, from };
	const [found, details] = [el('div.list'), el('section.details')];
	main.append(
		el(
			'div.bar',
			el('h1', 'Keys'),
			el(
				'div.choice',
				{ role: 'group', 'aria-label': 'API' },
				[...setup.served].reverse().map(other =>
					el('a', { href: link('keys', { api: other }), 'aria-current': other === api }, `v${other} API`)
				)
			),
			searchForm(place)
		),
		pathOf(place),
		el(key || parameters.new ? 'div.browser.open' : 'div.browser', found, details)
	);
	if (parameters.new) editor(details, place, null);
	else if (key) show(details, { ...place, key }, signal);
	else directory(details, place);
	await fillList(found, place, key, signal);
}

function searchForm({ api, path, find }) {
	return el(
		'form.search',
		{
			submit: event => go('keys', { api, path, find: toBytes(event.target.find.value) })
		},
		el('input', { name: 'find', type: 'search', placeholder: 'Find names that contain…', value: plain(find ?? '') }),
		el('button', 'Find')
	);
}

/** The path as links to its directories, and a button for any other path. */
function pathOf({ api, path, find }) {
	let above = '';
	const links = path
		.match(/\/?[^/]*\/?/g)
		.filter(Boolean)
		.map(part => {
			above += part;
			return linkTo('keys', { api, path: above }, shown(part));
		});
	const open = () =>
		dialog(
			'Go to a prefix',
			field(api === 3 ? 'Keys that begin with' : 'Directory', { name: 'path', value: plain(path) }),
			'Go',
			form => go('keys', { api, path: toBytes(form.path.value) })
		);
	return el(
		'nav.path',
		{ 'aria-label': 'Path' },
		linkTo('keys', { api }, 'All keys'),
		links,
		find && el('span', ' containing “', shown(find), '”'),
		button('Go to…', open, { class: 'quiet' })
	);
}

async function fillList(box, place, current, signal) {
	const { api, path, find, from } = place;
	const note = el('p.note', { role: 'status' }, 'Loading…');
	const progress = ({ length }) => {
		note.textContent = `Searching… ${length} found`;
	};
	box.append(note);
	let page;
	try {
		page = await list(api, path, { find, from, limit: PAGE, signal, progress });
	} catch (error) {
		if (signal.aborted) return;
		if (error.isAboutLogin) put(note, await alternatives(api, prefix => link('keys', { api, path: prefix })));
		else put(note, error.code === 100 ? 'There is no such directory.' : error.message);
		return;
	}
	const base = folder(api, path);
	const rows = page.entries.map(({ name, dir, bytes = 0 }) => {
		const key = base + name + (dir && !name.endsWith('/') ? '/' : '');
		const target = dir ? { api, path: key } : { ...place, key };
		return el(
			'li',
			el(
				dir ? 'a.directory' : 'a',
				{ href: link('keys', target), 'aria-current': key === current, title: plain(key) },
				el('span', shortened(key.slice(base.length) || key)),
				!dir && el('small', size(bytes - key.length))
			)
		);
	});
	const empty = find ? 'No name contains this text.' : from ? 'There are no more keys.' : 'There are no keys here yet.';
	note.textContent = rows.length ? '' : empty;
	box.append(
		el('ul', { keydown: moveFocus }, rows),
		el(
			'p.actions',
			from && linkTo('keys', { ...place, from: null }, 'First page'),
			page.next && linkTo('keys', { ...place, from: page.next }, `Next ${PAGE}`)
		)
	);
	if (document.activeElement.id === 'main')
		box.querySelector(current ? '[aria-current]' : 'a')?.focus({ preventScroll: true });
}

function moveFocus(event) {
	const step = { ArrowDown: 'nextElementSibling', ArrowUp: 'previousElementSibling' }[event.key];
	const row = step && event.target.closest('li')?.[step];
	if (!row) return;
	event.preventDefault();
	row.querySelector('a').focus();
}

const readOnlyNote = api =>
	el(
		'p.note',
		isReadOnly(api) ? 'Read-only, because of --enable-grpc-gateway=false.' : 'You may not change this key.'
	);

/** Actions for all keys of a directory or prefix. New keys and copies can be elsewhere, so they need no permission here. */
async function directory(box, place) {
	const { api, path } = place;
	const isAll = path === '' || path === '/';
	const may = isAll ? {} : await permissions(api, folder(api, path), true);
	put(
		box,
		el('h2', isAll ? 'All keys' : shown(path)),
		el('p.note', 'Open a directory, or select a key to see its value.'),
		el(
			'p.actions',
			!isReadOnly(api) && linkTo('keys', { ...place, new: 1 }, 'New key'),
			linkTo('timeline', { key: path, api, prefix: 1 }, 'Earlier changes'),
			!isAll && !isReadOnly(api) && button('Copy all…', () => copyAll(place)),
			may.write && may.history && button('Restore this prefix…', () => openRestore(api, { Prefix: { name: path } })),
			may.write && button('Delete all…', () => deleteAll(place), { class: 'danger' })
		),
		isReadOnly(api) && readOnlyNote(api)
	);
}

/** Shows a key at once when its value and the permissions are known, so that no button moves or disappears. */
async function show(box, place, signal, secrets) {
	const { api, key } = place;
	const head = [
		el('a.back', { href: link('keys', { ...place, key: null }) }, '← Back to the list'),
		el('h2', shown(key))
	];
	put(box, head, el('p.note', 'Loading…'));
	try {
		const [{ found, isUnconfirmed }, { write }] = await Promise.all([readAvailable(api, key, signal), permissions(api, key)]);
		signal.throwIfAborted();
		if (found?.dir) return location.replace(link('keys', { api, path: `${key}/` }));

		// A value that can't be decoded may be a Secret.
		const failed = error => ({ problem: error.message, secretsHidden: !secrets });
		const decoded = found && api === 3 ? await decode({ api, key, secrets }, found.value, signal).catch(failed) : {};
		const reveal = () => show(box, place, signal, true);
		const edit = () => editor(box, place, found);
		// Nobody should change an object behind the back of Kubernetes.
		const isObject = Boolean(decoded.text);
		put(
			box,
			head,
			isUnconfirmed && el('p.problem', 'No quorum has answered in time. This is the copy of this member, which may be outdated.'),
			!found && el('p.note', 'This key does not exist. It may have been deleted or have expired.'),
			el(
				'p.actions',
				write && !isObject && !decoded.secretsHidden && button(found ? 'Edit' : 'Create it', edit, { class: 'main' }),
				el(isObject ? 'a.main' : 'a', { href: link('timeline', { key, api }) }, 'Earlier changes'),
				write && isObject && !decoded.secretsHidden && button('Edit the bytes', edit),
				write && found && button('Delete…', () => deleteKey(place, found), { class: 'danger' })
			),
			found && [shortContentOf(found.value, key, decoded, reveal), factsOf(api, found, signal)],
			!write && readOnlyNote(api)
		);
	} catch (error) {
		put(box, head, el('p.note', error.message));
	}
}

function shortContentOf(value, key, decoded, reveal) {
	const text = decoded.text && shortYaml(decoded.text);
	const showAll = () => {
		put(box, contentOf(value, key, decoded, reveal));
		box.querySelector('pre').focus();
	};
	const all = text !== decoded.text && button('Show managedFields', showAll, { class: 'quiet' });
	const box = el('div', contentOf(value, key, { ...decoded, text }, reveal), all);
	return box;
}

function contentOf(value, key, decoded, reveal) {
	if (!decoded.secretsHidden) return valueOf(value, plain(key), decoded);
	if (decoded.problem)
		return el('p.actions', `Cannot decode the value: ${decoded.problem}`, button('Show the stored bytes', reveal));
	return el('div.value', secretNote(reveal), el('pre', { tabindex: 0 }, visible(decoded.text)));
}

function factsOf(api, found, signal) {
	const fact = (name, value) => el('div', el('dt', name), el('dd', value));
	const unit = api === 3 ? 'in revision' : 'at index';
	return el(
		'dl',
		fact('Size', size(found.value.length)),
		fact(`Changed ${unit}`, found.modified),
		fact(`Created ${unit}`, found.created),
		found.version && fact('Writes', count(Number(found.version))),
		fact('Remaining lifetime', lifetimeOf(found, signal))
	);
}

function lifetimeOf({ expires, ttl, lease }, signal) {
	if (expires) return [duration(ttl), ', until ', time(expires)];
	if (!lease || lease === '0') return 'no limit';

	const [left, id] = [el('span', 'limited'), BigInt.asUintN(64, BigInt(lease)).toString(16)];
	// Only a leader knows the time.
	call('lease/timetolive', { ID: lease }, signal).then(({ TTL = 0 }) => put(left, duration(Math.max(0, TTL))), () => {});
	return [left, ', unless the client renews lease ', linkTo('leases', { id }, id)];
}

/** A value with a choice of formats. */
function valueOf(value, name, decoded) {
	const text = toText(value);
	const json = text && indent(text);
	const best = decoded.text && (decoded.format === 'encrypted' ? 'Encrypted' : 'YAML');
	const formats = {
		...(best && { [best]: decoded.text }),
		...(text !== null && { Text: text }),
		...(json && { JSON: json }),
		Hex: value
	};
	let chosen;
	const [body, note] = [el('pre', { tabindex: 0 }), el('span.note', { role: 'status' })];
	const tabs = el('span.choice', { role: 'group', 'aria-label': 'Format' });
	const choose = (format, isWhole) => {
		chosen = format;
		const all = formats[format];
		const part = isWhole ? all : all.slice(0, format === 'Hex' ? SHOWN_BYTES / 8 : SHOWN_BYTES);
		put(body, format === 'Hex' ? hex(part) : visible(part));
		if (part.length < all.length)
			body.append(
				'\n',
				button(`Show all ${size(value.length)}`, () => choose(format, true))
			);
		if (!value) body.append(el('i', 'empty'));
		for (const tab of tabs.children) tab.setAttribute('aria-pressed', tab.textContent === format);
	};
	tabs.append(...Object.keys(formats).map(format => button(format, () => choose(format))));
	const copyValue = async () => {
		await copy(chosen === 'YAML' ? formats.YAML : (text ?? btoa(value)));
		if (chosen === 'YAML') put(note, 'Copied as YAML');
		else put(note, text === null ? 'Copied in Base64, because the value is not text' : `Copied ${size(value.length)}`);
	};
	const save = () => {
		const url = URL.createObjectURL(new Blob([toArray(value)], { type: 'application/octet-stream' }));
		el('a', { href: url, download: name.replace(/[^\w.-]+/g, '_') || 'value' }).click();
		setTimeout(() => URL.revokeObjectURL(url), 1000);
	};
	choose(best || (text === null ? 'Hex' : json ? 'JSON' : 'Text'));
	return el('div.value', el('p.actions', tabs, button('Copy', copyValue), button('Download', save), note), body);
}

/** An object or a list in JSON with line breaks, or null for other texts. Numbers and strings stay as they are. */
function indent(text) {
	try {
		if (typeof JSON.parse(text) !== 'object') return null;
	} catch {
		return null;
	}
	let depth = 0;
	const line = change => `\n${'  '.repeat((depth += change))}`;
	return text.replace(/"(?:[^"\\]|\\.)*"|\s+|[[{]\s*[\]}]|[[\]{},:]/g, part => {
		if (part[0] === '"') return part;
		if (part === ',') return part + line(0);
		if (part === ':') return ': ';
		if (/^[[{]$/.test(part)) return part + line(1);
		if (/^[\]}]$/.test(part)) return line(-1) + part;
		return part.replace(/\s/g, '');
	});
}

export const hexOf = bytes => [...bytes].map(byte => byte.charCodeAt(0).toString(16).padStart(2, '0')).join(' ');

/** Lines with the position, 16 bytes in hexadecimal form, and the same bytes as text. */
const hex = bytes =>
	(bytes.match(/[^]{1,16}/g) ?? [])
		.map(
			(row, index) =>
				`${(index * 16).toString(16).padStart(6, '0')}  ${hexOf(row).padEnd(47)}  ${row.replace(/[^ -~]/g, '.')}`
		)
		.join('\n');
