//! Reads the address of a place. Anything that looks like a URL is understood or refused. It never
//! becomes a local folder of that name, where backups would be lost with their server.

use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use super::location::{Location, WITHOUT_S3};

/// These are meant as schemes even without a slash, as in `s3:bucket`.
const SCHEMES: &[&str] = &["s3", "file", "gs", "gcs", "az", "azure", "b2", "sftp", "http", "https"];

const FORMS: &str = "give a folder, file:///FOLDER or s3://BUCKET/PREFIX";

/// Errors repeat no part of the text that may be a password.
impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Location, String> {
        let Some((scheme, rest)) = scheme_of(text) else {
            return Ok(Location::Folder(text.into()));
        };
        match scheme.to_ascii_lowercase().as_str() {
            "s3" => bucket(rest),
            "file" => folder(rest).map(Location::Folder),
            _ => Err(format!(
                "{}: is not supported: {FORMS}. Other services with the protocol of S3 need s3:// \
                 and AWS_ENDPOINT_URL. Write ./ before a folder whose name has a colon",
                scheme.escape_debug()
            )),
        }
    }
}

/// Splits a URL, or a remote path such as `host:/backups`, at its colon.
fn scheme_of(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let is_known = SCHEMES.iter().any(|known| known.eq_ignore_ascii_case(scheme));
    let is_url = !scheme.contains('/') && (is_known || rest.starts_with('/'));
    is_url.then_some((scheme, rest))
}

/// Reads what follows `s3:`.
fn bucket(rest: &str) -> Result<Location, String> {
    let name = rest.strip_prefix("//").unwrap_or_default();
    let (bucket, prefix) = name.split_once('/').unwrap_or((name, ""));
    let query = name.split_once('?').map_or(String::new(), |(_, query)| query.to_lowercase());
    if bucket.contains('@')
        || (bucket.contains(':') && prefix.contains('@'))
        || ["key", "secret", "password", "token"].iter().any(|word| query.contains(word))
    {
        return Err(
            "the address of a bucket is recorded and logged, so it takes no credentials: set \
                    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .to_owned(),
        );
    }
    if bucket.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
        return Err("this names a host: write s3://bucket/prefix, and give the service's address \
                    in AWS_ENDPOINT_URL"
            .to_owned());
    }
    // Ceph has `tenant:bucket`.
    let is_name =
        bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:".contains(&byte));
    if !is_name || bucket.trim_matches('.').is_empty() {
        return Err("this names no bucket: write it like s3://bucket/prefix".to_owned());
    }
    if !cfg!(feature = "s3") {
        return Err(WITHOUT_S3.to_owned());
    }
    Ok(Location::Bucket { bucket: bucket.to_owned(), prefix: prefix.trim_matches('/').to_owned() })
}

/// Reads what follows `file:`, as in RFC 8089.
fn folder(rest: &str) -> Result<PathBuf, String> {
    let path =
        rest.strip_prefix("//").map_or(rest, |rest| rest.strip_prefix("localhost").unwrap_or(rest));
    if !path.starts_with('/') {
        return Err(
            "file: takes an absolute path on this machine, like file:///mnt/backups".to_owned()
        );
    }
    match percent_decode_str(path).decode_utf8() {
        Ok(path) if !path.contains('\0') => Ok(path.as_ref().into()),
        _ => Err("its %-escapes are not text: give the folder without file://".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_are_paths_or_urls_of_files() {
        for (text, dir) in [
            ("/mnt/backups", "/mnt/backups"),
            ("backups", "backups"),
            ("", ""),
            ("at-12:00/x", "at-12:00/x"),
            ("./gs://b/x", "./gs://b/x"),
            ("/srv/gs:/b/x", "/srv/gs:/b/x"),
            ("100%20", "100%20"),
            ("file:///x", "/x"),
            ("FILE:///my%20backups", "/my backups"),
            ("file://localhost/x", "/x"),
            ("file:/x", "/x"),
        ] {
            assert_eq!(text.parse(), Ok(Location::Folder(dir.into())), "{text}");
        }
    }

    #[test]
    fn buckets_have_a_name_and_perhaps_a_prefix() {
        for (text, shown) in [
            ("s3://b", "s3://b"),
            ("s3://b/", "s3://b"),
            ("S3://b//x/y/", "s3://b/x/y"),
            ("s3://tenant:b/x", "s3://tenant:b/x"),
            ("s3://b/me@work", "s3://b/me@work"),
        ] {
            let wanted = if cfg!(feature = "s3") { Ok(shown) } else { Err(WITHOUT_S3) };
            let read = text.parse().map(|location: Location| location.to_string());
            assert_eq!(read.as_deref().map_err(String::as_str), wanted, "{text}");
        }
    }

    #[test]
    fn other_addresses_are_refused_without_their_passwords() {
        for (text, why) in [
            ("gs://b/x", "gs: is not supported"),
            ("gs:b", "gs: is not supported"),
            ("s3a://b/x", "s3a: is not supported"),
            ("https://me:hush@host/b", "AWS_ENDPOINT_URL"),
            ("me@host:/backups", "is not supported"),
            (" s3://b/x", "is not supported"),
            ("://b", "is not supported"),
            ("s3:/b/x", "names no bucket"),
            ("s3:b/x", "names no bucket"),
            ("s3:///x", "names no bucket"),
            ("s3://", "names no bucket"),
            ("s3://../x", "names no bucket"),
            ("s3://my bucket", "names no bucket"),
            ("s3://host:9000/b", "AWS_ENDPOINT_URL"),
            ("s3://me:hush@b/x", "no credentials"),
            ("s3://me:hush/hush@b/x", "no credentials"),
            ("s3://b/x?secret_key=hush", "no credentials"),
            ("file://x/y", "absolute path"),
            ("file://localhostx/y", "absolute path"),
            ("file:x", "absolute path"),
            ("file:///%ff", "not text"),
        ] {
            let error = text.parse::<Location>().unwrap_err();
            assert!(error.contains(why) && !error.contains("hush"), "{text}: {error}");
        }
    }
}
