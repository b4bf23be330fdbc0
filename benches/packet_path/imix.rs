//! IMIX: UDP flows through NAT44 with the three packet lengths of simple IMIX.

use crate::rows::Rows;
use crate::uniform::{Case, measure_accesses};
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::tables::shape;
use nearstate_lab::packet_path::traffic::{Traffic, shuffled};
use nearstate_placement::Side;
use std::error::Error;

/// Of twelve packets seven have 64 bytes, four 594 and one 1518. These are frame lengths in memory,
/// with headers but without the Ethernet checksum; the average is 362 bytes.
const LENGTHS: [usize; 12] = [64, 64, 64, 64, 64, 64, 64, 594, 594, 594, 594, 1518];
const FLOWS: u32 = 1 << 16;
const NAME: &str = "nat44_imix";

/// Measures the IMIX rows.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Box<dyn Error>> {
    if !rows.report.wants(NAME) {
        return Ok(());
    }
    let directory = Rows::directory()?;
    let (chain, shape) = NAT44.chain(FLOWS, shape(directory.path().join(NAME)))?;
    let mut traffic = Traffic::default();
    for flow in shuffled(FLOWS) {
        let len = LENGTHS[flow as usize % LENGTHS.len()];
        traffic.push(Side::Inside, &NAT44.packet(flow, len));
    }
    let count = if rows.report.quick() { 1 << 17 } else { 1 << 20 };
    let case = Case { name: NAME.to_owned(), chain, shape, traffic, count, apart: false };
    println!("    IMIX: 7:4:1 frames of 64, 594 and 1518 bytes, headers included, 64 K flows");
    let measured = measure_accesses(rows, &case)?;
    rows.goodput(NAME, &measured);
    Ok(())
}
