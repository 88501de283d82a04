package backup

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// The versions of the manifest and the stream. Only encrypted backups use format 2, so that older releases can read the others.
const (
	formatPlain     = 1
	formatEncrypted = 2
)

// chunkBytes is the size of every chunk of a file but the last.
const chunkBytes = 4 << 20

// The folders of a destination.
const (
	manifestDir = "backups"
	chunkDir    = "chunks"
	setDir      = "sets"
)

// Manifest describes one backup.
type Manifest struct {
	Format  int       `json:"format"`
	Created time.Time `json:"created"`
	// Cluster, Node and Version identify the node that made the checkpoint and its release.
	Cluster string `json:"clusterId"`
	Node    string `json:"node"`
	Version string `json:"version"`
	// Cell is the cluster's number in its installation. A single cluster has none.
	Cell *int `json:"cell,omitempty"`
	// FeatureLevel is the level that a release must support to restore the backup.
	FeatureLevel uint32 `json:"featureLevel"`
	// Index and Term identify the checkpoint.
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	// Checked is set if the node verified the data's own checksums. Older releases do not.
	Checked bool `json:"checked,omitempty"`
	// Encryption is set in format 2.
	Encryption *Encryption `json:"encryption,omitempty"`
	Files      []File      `json:"files"`

	// decrypter is set by Unlock.
	decrypter *decrypter
}

// File is one file of a backup.
type File struct {
	Name   string   `json:"name"`
	Size   int64    `json:"size"`
	Chunks []digest `json:"chunks,omitempty"`
}

// ID names the backup. IDs sort by creation time.
func (m *Manifest) ID() string { return m.Created.UTC().Format(idLayout) }

// cell returns Cell, or 0 for a single cluster, which may become the first cell.
func (m *Manifest) cell() int {
	if m.Cell == nil {
		return 0
	}
	return *m.Cell
}

// Size is the total size of the backup's files.
func (m *Manifest) Size() (size int64) {
	for _, f := range m.Files {
		size += f.Size
	}
	return size
}

// chunks lists the chunks of all files in order.
func (m *Manifest) chunks() (all []storedChunk) {
	for _, f := range m.Files {
		for i, sum := range f.Chunks {
			all = append(all, storedChunk{chunk{sum, f.chunkSize(i)}, m})
		}
	}
	return all
}

func (f *File) chunkCount() int { return int((f.Size + chunkBytes - 1) / chunkBytes) }

func (f *File) chunkSize(i int) uint32 { return uint32(min(chunkBytes, f.Size-int64(i)*chunkBytes)) }

// digest is a SHA-256, in hexadecimal as text.
type digest [sha256.Size]byte

func (d digest) String() string { return hex.EncodeToString(d[:]) }

// MarshalText implements encoding.TextMarshaler.
func (d digest) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, d[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *digest) UnmarshalText(text []byte) error {
	if len(text) != hex.EncodedLen(len(d)) {
		return fmt.Errorf("%q is not a SHA-256", text)
	}
	_, err := hex.Decode(d[:], text)
	return err
}

// chunk identifies a chunk. With the size in it, a truncated copy at the destination does not count as the chunk.
type chunk struct {
	// Sum is the chunk's name: see nameKey.
	Sum digest
	// Size is that of the plaintext.
	Size uint32
}

// storedChunk is a chunk with a backup that uses it, which determines how it is decoded.
type storedChunk struct {
	chunk
	backup *Manifest
}

func (c chunk) path() string { return chunkDir + "/" + c.Sum.String() }

func manifestPath(id string) string { return manifestDir + "/" + id + ".json" }

// manifestFile is a stored Manifest or Set with the checksum of its bytes.
type manifestFile struct {
	SHA256   digest          `json:"sha256"`
	Manifest json.RawMessage `json:"manifest"`
}

func encodeChecksummed(manifest any) ([]byte, error) {
	raw, err := json.Marshal(manifest)
	if err != nil {
		return nil, err
	}
	return json.Marshal(manifestFile{sha256.Sum256(raw), raw})
}

func decodeChecksummed(data []byte, manifest any) error {
	var file manifestFile
	if err := json.Unmarshal(data, &file); err != nil {
		return err
	}
	if sha256.Sum256(file.Manifest) != file.SHA256 {
		return errors.New("checksum mismatch")
	}
	return json.Unmarshal(file.Manifest, manifest)
}

func (m *Manifest) checkFormat() error {
	if m.Format != formatPlain && m.Format != formatEncrypted {
		return fmt.Errorf("the backup has format %d, and this release reads formats up to %d: use tercet %s or later", m.Format, formatEncrypted, m.Version)
	}
	return nil
}
