//! The checksum of snapshots and payloads: CRC-64 with Jones's polynomial, reflected.

const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;

/// Lookup tables for slicing-by-8. Table `n` holds the checksum of each byte value followed by `n`
/// zero bytes.
static TABLES: [[u64; 256]; 8] = {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u64;
        let mut bit = 0;
        while bit < 64 {
            crc = (crc >> 1) ^ ((crc & 1) * POLYNOMIAL);
            tables[bit / 8][byte] = crc;
            bit += 1;
        }
        byte += 1;
    }
    tables
};

/// Updates the checksum `crc` with `bytes`. The initial value is 0.
pub fn crc64(mut crc: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    for word in words {
        let mixed = (crc ^ u64::from_le_bytes(*word)).to_be_bytes();
        crc = TABLES.iter().zip(mixed).fold(0, |sum, (table, at)| sum ^ table[usize::from(at)]);
    }
    rest.iter().fold(crc, |crc, byte| (crc >> 8) ^ TABLES[0][usize::from(crc as u8 ^ byte)])
}
