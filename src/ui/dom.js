// Elements, texts and numbers. Everything that users have stored is shown as text, never as markup.
//
// Keys and values are byte strings: each character is one byte. `toText` converts them to Unicode.

/** Creates an element from a tag with classes, as in `p.note`, optional attributes and listeners, and the content. */
export const el = (name, ...content) => fill(document.createElement(name.split('.')[0]), name, content);

export const svg = (name, ...content) =>
	fill(document.createElementNS('http://www.w3.org/2000/svg', name), name, content);

function fill(node, name, content) {
	const classes = name.split('.').slice(1).join(' ');
	if (classes) node.className = classes;
	const properties = content[0]?.constructor === Object ? content.shift() : {};
	for (const [key, value] of Object.entries(properties)) {
		if (typeof value === 'function') node.addEventListener(key, value);
		// The page's CSP forbids the attribute `style`.
		else if (key === 'style') node.style.cssText = value;
		else if (value !== undefined && value !== null && value !== false) node.setAttribute(key, value);
	}
	put(node, content);
	return node;
}

/** Replaces the content of an element. */
export function put(node, ...children) {
	node.replaceChildren();
	// A call can't have as many arguments as a large value has parts.
	for (const child of children.flat(Infinity)) if (child || child === 0) node.append(child);
}

export const button = (label, click, properties = {}) => el('button', { type: 'button', click, ...properties }, label);

/** An input with a label. */
export const field = (label, properties) => el('label', label, el('input', properties));

export const toArray = bytes => Uint8Array.from(bytes, character => character.charCodeAt(0));

export const fromArray = array => Array.from(array, byte => String.fromCharCode(byte)).join('');

/** The bytes of a Unicode text. */
export const toBytes = text => fromArray(new TextEncoder().encode(text));

/** The Unicode text of some bytes, or null if they aren't UTF-8. */
export function toText(bytes) {
	try {
		return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(toArray(bytes));
	} catch {
		return null;
	}
}

/** Percent-encodes bytes for a URL or a form. */
export const toUrl = (bytes, encoded = /[^\w.~/:@,-]/g) =>
	bytes.replace(encoded, byte => `%${byte.charCodeAt(0).toString(16).padStart(2, '0').toUpperCase()}`);

/** The query of a URL, without empty parameters. */
export const toQuery = parameters =>
	Object.entries(parameters)
		.filter(([, value]) => value)
		.map(([name, value]) => `${name}=${toUrl(String(value))}`)
		.join('&');

/** The URL of a view. */
export const link = (view, parameters) => `#/${view}?${toQuery(parameters)}`;

export const linkTo = (view, parameters, ...content) => el('a', { href: link(view, parameters) }, ...content);

export function go(view, parameters) {
	location.hash = link(view, parameters);
}

export const fromUrl = url => url.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));

// Control characters, and invisible characters that change the direction or the appearance of a text.
const ODD = /[\0-\x08\x0b-\x1f\x7f-\x9f\xad\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffc]/;
const ODD_OR_BREAK = new RegExp(`[\t\n]|${ODD.source}`, 'g');

const escapeOf = character => {
	const code = character.charCodeAt(0);
	return code < 256 ? `\\x${code.toString(16).padStart(2, '0')}` : `\\u${code.toString(16).padStart(4, '0')}`;
};

/** A text as nodes. Invisible characters are shown as marked escapes. */
export const visible = (text, odd = ODD) =>
	text
		.split(new RegExp(`(${odd.source})`))
		.map((part, index) => (index % 2 ? el('span.odd', { title: 'An invisible character' }, escapeOf(part)) : part));

const readable = bytes => toText(bytes) ?? bytes.replace(/[^ -~]/g, escapeOf);

/** A key or a part of it as nodes. */
export const shown = bytes => visible(readable(bytes), ODD_OR_BREAK);

/** Like `shown`, for lists. A very long key loses its middle, because similar keys usually differ at the end. */
export const shortened = bytes => visible(readable(bytes).replace(/^([^]{50})[^]{2,}([^]{90})$/u, '$1…$2'), ODD_OR_BREAK);

/** A key as a plain text, for titles. */
export const plain = bytes => readable(bytes).replace(ODD_OR_BREAK, escapeOf);

/** A list of names with bars and texts. Each bar shows a part between 0 and 1. */
export const bars = rows =>
	el(
		'ol.bars',
		rows.map(([name, part, text]) => el('li', el('span', shown(name)), el('meter', { value: part }), text))
	);

/** A table with these column titles and rows of cells. */
export const records = (titles, rows) =>
	el(
		'table.records',
		el('thead', el('tr', ...titles.map(title => el('th', { scope: 'col' }, title)))),
		el('tbody', ...rows.map(cells => el('tr', ...cells.map(cell => el('td', cell)))))
	);

/** A number with one decimal below 10. */
export const count = number => Number(number.toFixed(number < 10 ? 1 : 0)).toLocaleString('en');

export const plural = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;

export function size(bytes) {
	const unit = bytes < 1024 ? 0 : Math.floor(Math.log2(bytes) / 10);
	const number = bytes / 1024 ** unit;
	return `${number.toFixed(unit && number < 10 ? 1 : 0)} ${['', 'Ki', 'Mi', 'Gi', 'Ti'][unit]}B`;
}

export function duration(seconds) {
	if (!seconds) return '–';
	if (seconds < 0.001) return `${Math.round(seconds * 1e6)} µs`;
	if (seconds < 1) return `${(seconds * 1000).toFixed(seconds < 0.01 ? 1 : 0)} ms`;
	for (const [unit, length] of Object.entries({ day: 86400, hour: 3600, minute: 60 })) {
		if (seconds >= 2 * length) return plural(Math.floor(seconds / length), unit);
	}
	return plural(Math.round(seconds), 'second');
}

/** All times are in UTC, like those that users enter, and those of ringctl and Kubernetes. */
export const utc = date => `${new Date(date).toISOString().slice(0, 19).replace('T', ' ')} UTC`;

export const time = date => el('span', { title: `Local time: ${new Date(date).toLocaleString('sv')}` }, utc(date));

export const ago = date => `${duration(Math.max(1, (Date.now() - new Date(date)) / 1000))} ago`;

export const pause = milliseconds =>
	new Promise(resolve => {
		setTimeout(resolve, milliseconds);
	});

/** Copies a text. `navigator.clipboard` needs HTTPS or localhost. */
export async function copy(text) {
	try {
		await navigator.clipboard.writeText(text);
	} catch {
		const area = el('textarea.offscreen', { 'aria-hidden': 'true' });
		area.value = text;
		(document.querySelector('dialog[open]') ?? document.body).append(area);
		area.select();
		document.execCommand('copy');
		area.remove();
	}
}

/** Shows a dialog with a form, and calls `submit` with the form. The dialog closes if `submit` returns no message. */
export function dialog(title, content, action, submit) {
	const message = el('p.problem', { role: 'alert' });
	const accept = action && el(/^Delete/.test(action) ? 'button.main.danger' : 'button.main', action);
	const box = el(
		'dialog',
		{ 'aria-label': title, close: () => box.remove() },
		el('h2', title),
		el(
			'form',
			{
				async submit(event) {
					accept.disabled = true;
					message.textContent = '';
					try {
						const problem = await submit(event.target);
						if (!problem) return box.close();
						message.replaceChildren(problem);
					} catch (error) {
						message.textContent = error.message;
					}
					accept.disabled = false;
				}
			},
			content,
			message,
			el(
				'p.actions',
				accept,
				button(action ? 'Cancel' : 'Close', () => box.close())
			)
		)
	);
	document.body.append(box);
	box.showModal();
	return box;
}
