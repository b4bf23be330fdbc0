//! The items of the store.

const _: () = {
    use nearstate_store::{
        Bucket, ReplicaLeases, SlotRun, TableExport, TenantTerms, TenantUse, fnv, large,
    };
};
const _: () = {
    use nearstate_store::batch::encode_large_batch;
};
const _: () = {
    use nearstate_store::flow::{holdings, large_bytes_max, tenants};
};
const _: () = {
    use nearstate_store::flow::holdings::{
        FEED_CHANGES_MAX, Held, HeldBlock, HoldingChange, HoldingEvent, HoldingFeed,
    };
};
const _: () = {
    use nearstate_store::flow::move_steps::{LargePiece, LargeTakenOut};
};
const _: () = {
    use nearstate_store::flow::pool_change::DrainedPorts;
};
const _: () = {
    use nearstate_store::flow::tenants::{
        SlotRun, TenantTerms, TenantUse, decode_terms, encode_terms,
    };
};
const _: () = {
    use nearstate_store::fnv::fnv;
};
const _: () = {
    use nearstate_store::host::region::prefetch_value;
};
const _: () = {
    use nearstate_store::host::world::is_simulated;
};
const _: () = {
    use nearstate_store::large::{
        LargeAnswer, LargeEdit, LargeFull, LargeQuota, LargeRequest, encode_large_batch,
    };
};
const _: () = {
    use nearstate_store::limits::LARGE_BYTES_MAX;
};
const _: () = {
    use nearstate_store::mutant::AnyMutant;
};
const _: () = {
    use nearstate_store::net::cluster_key::KeySuccession;
};
const _: () = {
    use nearstate_store::pools::{PORTS_PER_ADDRESS, PortRun, RUNS_MAX};
};
const _: () = {
    use nearstate_store::server::{StoppedError, StoppedReplica};
};
const _: () = {
    use nearstate_store::table::export;
};
const _: () = {
    use nearstate_store::table::export::TableExport;
};
