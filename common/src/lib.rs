//! Re-exports public API types under the paths that they had in earlier releases. Only users'
//! programs need this crate.

pub use base::{auth, input, os, telemetry};
pub use cluster;

macro_rules! moved {
    ($($old:ident { $($today:tt)+ })*) => {$(
        #[deprecated(note = "docs/reference/compatibility.md says where this is now")]
        #[doc(hidden)]
        pub mod $old {
            pub use $($today)+;
        }
    )*};
}

moved! {
    control { cluster::control::* }
    counts { base::telemetry::counts::* }
    folder { base::os::folder_lock::FolderLockError }
    histogram { base::telemetry::histogram::* }
    ids { cluster::ids::* }
    memcached { model::operation::StoreVerb }
    operation { model::operation::* }
    settings { model::settings::* }
    status { cluster::status::* }
    udp { base::auth::cluster_key::{ClusterKey, KeyError} }
    vitals { base::telemetry::vitals::* }
}
