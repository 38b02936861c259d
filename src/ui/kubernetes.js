// What the console knows about the keys and objects of Kubernetes. A root is the prefix of one cluster, such as `/registry/`.

/**
 * An object's YAML without managedFields and the last-applied copy, which push the spec off the screen. The member indents each
 * level by two spaces, also in texts of several lines, so the indentation identifies a field.
 * @type {(yaml: string) => string}
 */
export const shortYaml = yaml =>
	yaml.replace(/^metadata:\n(?:(?: .*)?\n)*/m, metadata =>
		metadata
			.replace(/^ {2}managedFields:.*\n(?:(?: {2}[- ].*)?\n)*/m, '')
			.replace(/^ {4}kubectl\.kubernetes\.io\/last-applied-configuration:.*\n(?:(?: {5}.*)?\n)*/m, '')
			.replace(/^ {2}annotations:\n(?! {3})/m, '')
	);
