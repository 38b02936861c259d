//! The keys under which a kube-apiserver stores objects.

/// The default of `--etcd-prefix`.
pub(crate) const ROOT: &str = "/registry/";

/// The parts of the key of an object.
#[derive(Clone, Copy)]
pub(crate) struct ObjectKey<'k> {
    /// The first directory, with both slashes.
    pub root: &'k str,
    /// Such as `secrets`, `services/specs` or `shop.example/databases`.
    pub resource: &'k str,
    pub namespace: Option<&'k str>,
    pub name: &'k str,
}

impl<'k> ObjectKey<'k> {
    pub fn parse(key: &'k [u8]) -> Option<Self> {
        let key = str::from_utf8(key).ok()?;
        let (root, path) = key.split_at(key.strip_prefix('/')?.find('/')? + 2);

        // Custom resources begin with their group, which has a dot. Services are below `services/specs`, and Endpoints below
        // `services/endpoints`.
        let first = path.split('/').next()?;
        let (end, _) = path.match_indices('/').nth(usize::from(first.contains('.') || first == "services"))?;
        let (resource, rest) = (&path[..end], &path[end + 1..]);

        let (namespace, name) = rest.split_once('/').map_or((None, rest), |(namespace, name)| (Some(namespace), name));
        Some(Self { root, resource, namespace, name })
    }

    /// The key of another object of the same cluster, or with an empty name, the prefix of all objects of a resource.
    pub fn other(&self, resource: &str, name: &str) -> Vec<u8> {
        format!("{}{resource}/{name}", self.root).into_bytes()
    }

    /// The name with its namespace, as in `shop/web`.
    pub fn path(&self) -> String {
        self.namespace.map_or_else(|| self.name.to_owned(), |namespace| format!("{namespace}/{}", self.name))
    }
}

/// Whether the key belongs to the Namespace `name` or to an object in it.
#[must_use]
pub fn is_in_namespace(key: &[u8], name: &str) -> bool {
    let Some(key) = ObjectKey::parse(key).filter(|key| key.root == ROOT) else { return false };
    match key.namespace {
        Some(namespace) => namespace == name && key.resource != "namespaces",
        None => key.resource == "namespaces" && key.name == name,
    }
}
