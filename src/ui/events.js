// Live changes of both APIs. The connections are open only while this view is visible.

import { Failure, below, callUrl, lines, request, setup } from './api.js';
import { bars, button, count, el, field, go, linkTo, pause, plain, shown, size, toBytes, toUrl } from './dom.js';

const KEPT = 200;
/** With more events in a second, the view shows only their number for each prefix. */
const PER_SECOND_MAX = 50;

export function events(main, parameters, signal) {
	const path = parameters.key ?? '';
	const status = el('p.note', { role: 'status' }, 'Waiting for changes…');
	const rows = el('tbody');
	const table = el(
		'table.events',
		{ hidden: true },
		el('thead', el('tr', ['Time (UTC)', 'Change', 'Key', 'Value'].map(name => el('th', { scope: 'col' }, name)))),
		rows
	);
	const busy = el('div', { hidden: true });
	const counts = new Map();
	let [total, recent, isPaused] = [0, 0, false];
	const halt = button('Pause', () => {
		isPaused = !isPaused;
		halt.textContent = isPaused ? 'Continue' : 'Pause';
	});
	main.append(
		el('h1', 'Events'),
		el(
			'form.filters',
			{
				submit: event => go('events', { key: toBytes(event.target.key.value.trim()) })
			},
			field('Keys that begin with', { name: 'key', placeholder: 'all keys', value: plain(path) }),
			el('button', 'Show'),
			halt
		),
		status,
		busy,
		el('div.wide', table)
	);
	const add = event => {
		total += 1;
		recent += 1;
		const prefix = event.key.slice(0, event.key.indexOf('/', path.length + 1) + 1) || event.key;
		counts.set(prefix, (counts.get(prefix) ?? 0) + 1);
		if (isPaused || recent > PER_SECOND_MAX) return;
		rows.prepend(row(event));
		if (rows.childElementCount > KEPT) rows.lastChild.remove();
	};
	const timer = setInterval(() => {
		const isBusy = recent > PER_SECOND_MAX;
		busy.hidden = !isBusy;
		table.hidden = isBusy || !total;
		if (isBusy) busy.replaceChildren(bars(busiest(counts, recent)));
		if (total)
			status.textContent = `${count(total)} changes since you opened this view, ${count(recent)} in the last second.`;
		recent = 0;
		counts.clear();
	}, 1000);
	signal.addEventListener('abort', () => clearInterval(timer));
	connect(3, followKeys, path, add, signal, status);
	if (setup.served.includes(2)) connect(2, followTree, path, add, signal, status);
}

const busiest = (counts, all) =>
	[...counts]
		.sort((one, other) => other[1] - one[1])
		.slice(0, 20)
		.map(([prefix, number]) => [prefix, number / all, `${count(number)}/s`]);

/** The kind at the start of an object in protobuf, or in the JSON of a custom resource. */
const KIND = /^k8s\0\n[^]\n[^][\w./-]+\x12[^](\w+)|^\{"apiVersion":"[^"]+",.*?"kind":"(\w+)"/;

/** The start of a value. Those of Kubernetes are unreadable without decoding, and can be Secrets. */
function preview(key, value) {
	const kind = KIND.exec(value)?.slice(1).join('');
	if (kind) {
		// A root can have any depth, so only the object tells whether its directory is a namespace.
		const [name, parent = ''] = key.split('/').reverse();
		const fields = [`\x1a${String.fromCharCode(parent.length)}${parent}`, `"namespace":"${parent}"`];
		return [kind, ' ', shown(fields.some(one => value.includes(one)) ? `${parent}/${name}` : name)];
	}
	if (/.\/secrets\/[^/]+\/[^/]+$/.test(key) || /^k8s(\0|:enc:)|"kind"\s*:\s*"Secret"/.test(value))
		return value.startsWith('k8s:enc:') ? 'Encrypted object' : 'Hidden value';
	return [shown(value.slice(0, 100)), value.length > 100 && el('small', ` … ${size(value.length)}`)];
}

function row({ api, key, action, value }) {
	return el(
		'tr',
		el('td', new Date().toISOString().slice(11, 19)),
		el(`td${/delete|expire/.test(action) ? '.gone' : ''}`, action),
		el('td', linkTo('keys', { api, key }, shown(key))),
		el('td', value && preview(key, value))
	);
}

/** Follows an API, and connects again after an error or when the page is visible again. */
async function connect(api, follow, path, add, signal, status) {
	while (!signal.aborted) {
		const visible = new AbortController();
		const hide = () => document.hidden && visible.abort();
		document.addEventListener('visibilitychange', hide);
		try {
			if (!document.hidden) await follow(path, add, AbortSignal.any([signal, visible.signal]));
		} catch (error) {
			if (!signal.aborted && !visible.signal.aborted) status.textContent = `v${api} API: ${error.message}`;
			if (error.isAboutLogin) return;
		}
		document.removeEventListener('visibilitychange', hide);
		await pause(1000);
	}
}

async function followKeys(path, add, signal) {
	const body = JSON.stringify({ create_request: below(path) });
	const response = await request(callUrl('watch'), { api: 3, method: 'POST', body, signal, isStream: true });
	for await (const { result, error } of lines(response)) {
		if (error || result.canceled)
			throw new Failure(0, error?.message ?? result.cancel_reason.replace(/.* desc = /, ''));
		for (const { type, kv } of result.events ?? []) {
			const change = type === 'DELETE' ? { action: 'delete' } : { action: 'put', value: atob(kv.value ?? '') };
			add({ api: 3, key: atob(kv.key), ...change });
		}
	}
}

async function followTree(path, add, signal) {
	// The v2 API can't watch a prefix, only the directory that contains it.
	const directory = path.startsWith('/') ? path.slice(0, path.lastIndexOf('/') + 1) : '/';
	const url = `/v2/keys${toUrl(directory)}?wait=true&recursive=true&stream=true`;
	const response = await request(url, { api: 2, signal, isStream: true });
	for await (const { action, node } of lines(response)) {
		const key = toBytes(node.key);
		if (key.startsWith(path)) add({ api: 2, key, action, value: node.value && toBytes(node.value) });
	}
}
