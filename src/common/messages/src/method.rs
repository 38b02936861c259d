//! The gRPC methods of etcd's v3 API, and gRPC's status codes.

/// Go's names of gRPC's status codes. The index is the code.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Defines the enum `Method`, next to a module `schema`.
macro_rules! methods {
    ($($service:literal {
        $($method:ident { $name:literal, $request:ident, $response:ident, is_client_streaming: $is_streaming:literal })*
    })*) => {
        /// A gRPC method. The variants come from the services in `proto/*.proto`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Method {
            $($($method,)*)*
        }

        impl Method {
            pub const ALL: &[Self] = &[$($(Self::$method,)*)*];
            /// The names of all services, such as `etcdserverpb.KV`.
            pub const SERVICES: &[&str] = &[$($service,)*];

            /// The names of the service and of the method in it.
            pub const fn names(self) -> (&'static str, &'static str) {
                match self {
                    $($(Self::$method => ($service, $name),)*)*
                }
            }

            /// The path of requests, such as `/etcdserverpb.KV/Range`.
            pub const fn path(self) -> &'static str {
                match self {
                    $($(Self::$method => concat!("/", $service, "/", $name),)*)*
                }
            }

            /// The method that has this path.
            #[must_use]
            pub fn at(path: &str) -> Option<Self> {
                Some(match path {
                    $($(concat!("/", $service, "/", $name) => Self::$method,)*)*
                    _ => return None,
                })
            }

            /// The types of the request and of the response.
            pub const fn messages(self) -> (&'static schema::MessageSchema, &'static schema::MessageSchema) {
                match self {
                    $($(Self::$method => (&schema::$request, &schema::$response),)*)*
                }
            }

            /// Whether the client can send any number of messages in one call.
            pub const fn is_client_streaming(self) -> bool {
                match self {
                    $($(Self::$method => $is_streaming,)*)*
                }
            }
        }
    };
}

pub(crate) use methods;
