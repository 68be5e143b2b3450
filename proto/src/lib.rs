//! Protobuf messages and gRPC services, generated at build time from the files in `proto/`.

#![expect(
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]

mod calls;
pub mod words;

/// The management API of a node (`proto/admin.proto`).
pub mod admin {
    pub mod v1 {
        tonic::include_proto!("sbc.admin.v1");

        impl std::fmt::Debug for PutAccountRequest {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct("PutAccountRequest")
                    .field("name", &self.name)
                    .finish_non_exhaustive()
            }
        }
    }
}

/// Records of the SBC in the replicated tables (`proto/record.proto`).
pub mod record {
    pub mod v1 {
        tonic::include_proto!("sbc.record.v1");
    }
}

/// Log commands, snapshot records and services of the cluster (`proto/cluster.proto`).
pub mod cluster {
    pub mod v1 {
        tonic::include_proto!("sbc.cluster.v1");

        impl std::fmt::Debug for SealKey {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let mut out = f.debug_struct("SealKey");
                out.field("id", &self.id).field("drawn_ms", &self.drawn_ms).finish_non_exhaustive()
            }
        }
    }
}

/// The `limit` of `Calls.List` and `Media.List` that asks for all rows, however large the reply is.
/// With any other limit, a reply has 10,000 rows at most.
pub const WHOLE_TABLE: u32 = u32::MAX;

/// The gRPC metadata with the role of the person who asks. The node that answers checks it again.
pub const ROLE_KEY: &str = "sbc-role";
/// The binary gRPC metadata with the name of the person who asks, in UTF-8.
pub const ACCOUNT_KEY: &str = "sbc-account-bin";

/// The binary metadata of the reply to a change that does not hold on all nodes, or not over a
/// restart: sentences that say so, in UTF-8.
pub const NOTE_KEY: &str = "sbc-note-bin";

/// Serializes a list as its length.
fn length<T, S: serde::Serializer>(list: &[T], serializer: S) -> Result<S::Ok, S::Error> {
    serde::Serialize::serialize(&list.len(), serializer)
}

/// The names of a version's documents, in an export and in messages.
pub const SHARED_DOCUMENT: &str = "shared.toml";
pub const PROVISIONED_DOCUMENT: &str = "provisioned.toml";

/// Descriptors of all services, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
