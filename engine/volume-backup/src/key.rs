//! Key files: the master key, encrypted with one that scrypt derives from a passphrase.

use serde::{Deserialize, Serialize};

use crate::cipher::{Cipher, random};
use crate::json::{self, Binary, Time};

/// N = 32768 and r = 8 take 32 MiB and about 0.1 s, which every command pays. It is restic's lower bound.
const COST: (u64, u32, u32) = (1 << 15, 8, 1);

/// restic chooses at most 60 MiB; other writers of the format take 128 MiB.
const MAX_SCRYPT_BYTES: u128 = 256 << 20;

/// Memory times passes: some ten seconds. restic chooses half a second of its machine.
const MAX_SCRYPT_WORK_BYTES: u128 = 4 << 30;

/// Marks the keys of this crate. A key file is not encrypted, so it names no real user or host.
const AUTHOR: &str = "orch";

#[derive(Serialize, Deserialize)]
pub(crate) struct KeyFile {
    #[serde(default)]
    created: Option<Time>,
    #[serde(default, deserialize_with = "json::nullable")]
    username: String,
    #[serde(default, deserialize_with = "json::nullable")]
    hostname: String,
    kdf: String,
    #[serde(rename = "N")]
    n: u64,
    r: u32,
    p: u32,
    salt: Binary,
    data: Binary,
}

#[derive(Serialize, Deserialize)]
struct MasterKey {
    mac: MacKey,
    encrypt: Binary,
}

#[derive(Serialize, Deserialize)]
struct MacKey {
    k: Binary,
    r: Binary,
}

impl KeyFile {
    /// A new master key and its file.
    pub(crate) fn generate(passphrase: &str) -> (Self, Cipher) {
        let key: [u8; 64] = random();
        let part = |range: std::ops::Range<usize>| Binary(key[range].to_vec());
        let master = MasterKey { encrypt: part(0..32), mac: MacKey { k: part(32..48), r: part(48..64) } };
        (Self::sealing(&json::encode(&master), passphrase), Cipher::new(&key))
    }

    /// A file with the same master key under the passphrase `new`; `None` if `present` does not open this one.
    pub(crate) fn with_passphrase(&self, present: &str, new: &str) -> Option<Self> {
        Some(Self::sealing(&self.derive(present).ok()?.open(&self.data.0)?, new))
    }

    fn sealing(master: &[u8], passphrase: &str) -> Self {
        let mut file = Self {
            created: None,
            username: AUTHOR.to_owned(),
            hostname: AUTHOR.to_owned(),
            kdf: "scrypt".to_owned(),
            n: COST.0,
            r: COST.1,
            p: COST.2,
            salt: Binary(random::<64>().to_vec()),
            data: Binary::default(),
        };
        let outer = file.derive(passphrase).expect("the cost is within the limits");
        file.data = Binary(outer.seal(master));
        file
    }

    /// The file's content with the present time, so that each call gives a file of another name.
    pub(crate) fn stamped(&mut self) -> Vec<u8> {
        self.created = Some(Time::now());
        json::encode(self)
    }

    pub(crate) fn is_ours(&self) -> bool {
        self.username == AUTHOR && self.hostname == AUTHOR
    }

    /// The master key; `None` for another passphrase.
    pub(crate) fn open(&self, passphrase: &str) -> Result<Option<Cipher>, &'static str> {
        let Some(text) = self.derive(passphrase)?.open(&self.data.0) else { return Ok(None) };
        let invalid = "it holds no master key";
        let MasterKey { mac, encrypt } = serde_json::from_slice(&text).or(Err(invalid))?;
        let key = [encrypt.0, mac.k.0, mac.r.0].concat().try_into().or(Err(invalid))?;
        Ok(Some(Cipher::new(&key)))
    }

    fn derive(&self, passphrase: &str) -> Result<Cipher, &'static str> {
        let invalid = "its parameters are not those of scrypt";
        if self.kdf != "scrypt" || self.n < 2 || !self.n.is_power_of_two() {
            return Err(invalid);
        }
        let (n, block, p) = (u128::from(self.n), 128 * u128::from(self.r), u128::from(self.p));
        if (n + p) * block > MAX_SCRYPT_BYTES || n * block * p > MAX_SCRYPT_WORK_BYTES {
            return Err("its parameters of scrypt need too much memory or time");
        }
        let cost = scrypt::Params::new(self.n.ilog2() as u8, self.r, self.p).or(Err(invalid))?;
        let mut key = [0; 64];
        scrypt::scrypt(passphrase.as_bytes(), &self.salt.0, &cost, &mut key).or(Err(invalid))?;
        Ok(Cipher::new(&key))
    }
}
