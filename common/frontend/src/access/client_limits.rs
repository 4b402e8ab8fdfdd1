//! The limits on client memory that the user has configured with Redis's directives.
//!
//! A *directive* is a line of redis.conf. The limits are recomputed whenever the host's directives
//! or the cluster's settings change.

use model::settings::directives::syntax::bytes;
use model::settings::directives::{BytesOrPercent, OutputLimit, OutputLimits};
use model::settings::{ClusterSettings, MEMORY_LIMIT, RedisConf};

/// As in Redis, a lower nonzero `maxmemory-clients` is raised to this size.
const MIN_TOTAL_BYTES: u64 = 128 * 1024;

/// As in Redis, a lower `client-query-buffer-limit` is invalid.
const MIN_QUERY_BYTES: u64 = 1024 * 1024;

/// The client memory limits of a port. Each is `None` unless the user has set it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ClientLimits {
    /// `maxmemory-clients`, in bytes.
    pub(crate) total_bytes: Option<u64>,
    /// `client-query-buffer-limit`.
    pub(crate) query_bytes: Option<u64>,
    /// `client-output-buffer-limit normal`.
    pub(crate) normal: Option<OutputLimit>,
    /// `client-output-buffer-limit pubsub`. It replaces the default limit for subscribers, so a
    /// value of all zeros differs from `None`.
    pub(crate) pubsub: Option<OutputLimit>,
}

impl ClientLimits {
    /// Computes the limits from the host's directives `own`. Values from `CONFIG SET` take
    /// precedence.
    pub(super) fn new(own: RedisConf<'_>, settings: &ClusterSettings) -> Self {
        const OUTPUT: &str = "client-output-buffer-limit";
        let value = |name| settings.parameter(name).or_else(|| own.get(name));
        let maxmemory = settings.get(MEMORY_LIMIT).or_else(|| bytes(own.get("maxmemory")?));
        let total = value("maxmemory-clients").and_then(|it| it.parse::<BytesOrPercent>().ok());
        let total_bytes = total.map(|total| total.of(maxmemory.unwrap_or(0)));
        let query_bytes = value("client-query-buffer-limit").and_then(bytes);
        let output = OutputLimits::merged(own.all(OUTPUT).chain(settings.parameter(OUTPUT)));
        ClientLimits {
            total_bytes: total_bytes.filter(|it| *it > 0).map(|it| it.max(MIN_TOTAL_BYTES)),
            query_bytes: query_bytes.filter(|it| *it >= MIN_QUERY_BYTES),
            normal: output.normal.filter(|limit| *limit != OutputLimit::default()),
            pubsub: output.pubsub,
        }
    }
}
