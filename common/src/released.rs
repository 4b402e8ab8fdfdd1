//! The places that the types of the public API had in earlier releases. Programs name them so.

macro_rules! moved {
    ($($old:ident { $($today:tt)+ })*) => {$(
        #[deprecated(note = "docs/compatibility.md says where this is now")]
        #[doc(hidden)]
        pub mod $old {
            pub use $($today)+;
        }
    )*};
}

moved! {
    control { crate::cluster::control::* }
    counts { crate::telemetry::counts::* }
    folder { crate::os::folder_lock::FolderLockError }
    histogram { crate::telemetry::histogram::* }
    ids { crate::cluster::ids::* }
    memcached { model::operation::StoreVerb }
    operation { model::operation::* }
    settings { model::settings::* }
    status { crate::cluster::status::* }
    udp { crate::auth::cluster_key::{ClusterKey, KeyError} }
    vitals { crate::telemetry::vitals::* }
}
