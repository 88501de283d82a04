// Estimates how long an upload through `fetch` may take, because `fetch` does not report its progress.

/** The uploads in flight are assumed to share a link of this rate equally. */
const BYTES_PER_SECOND = 256 << 10;
/** Without a limit, requests that hang would extend each other's time for as long as new ones arrive. */
const SHARED_BYTES_MAX = 300 * BYTES_PER_SECOND;

type Upload = {
  bytes: number;
  /** What the link carries until this upload ends: its own bytes, and at most as many of each other upload. */
  linkBytes: number;
  /** The most `linkBytes` that it has been given time for. */
  allowedBytes: number;
  allow: (seconds: number) => void;
};

const uploads = new Set<Upload>();

/** Calls `allow` with the upload's time, and again with each increase. Returns the function to call at its end. */
export function beginUpload(bytes: number, allow: (seconds: number) => void): () => void {
  const upload = { bytes, linkBytes: 0, allowedBytes: 0, allow };
  let linkBytes = bytes;
  for (const other of uploads) {
    const shared = Math.min(bytes, other.bytes);
    linkBytes += shared;
    grow(other, shared);
  }
  grow(upload, linkBytes);
  uploads.add(upload);
  return () => {
    uploads.delete(upload);
    for (const other of uploads) other.linkBytes -= Math.min(bytes, other.bytes);
  };
}

function grow(upload: Upload, bytes: number): void {
  upload.linkBytes += bytes;
  const more = Math.min(upload.linkBytes, Math.max(upload.bytes, SHARED_BYTES_MAX)) - upload.allowedBytes;
  if (more <= 0) return;
  upload.allowedBytes += more;
  upload.allow(more / BYTES_PER_SECOND);
}
