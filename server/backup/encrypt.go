package backup

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"filippo.io/age"
)

// Encryption is the part of a manifest that only encrypted backups have.
type Encryption struct {
	// Recipients are the age public keys.
	Recipients []string `json:"recipients"`
	// Hashes is an age file with the SHA-256 of each chunk's plaintext, in the order of the files.
	Hashes []byte `json:"hashes"`
}

// nameKey determines the names of chunks. Without a key, the name is the SHA-256 of the content. With one, it is the HMAC of that hash:
// equal content still gets the same name, but a reader of the destination cannot confirm a guess of the content.
type nameKey []byte

// newNameKey derives the key from the cluster secret. It depends on the recipients, so that a backup reuses only chunks that its own
// recipients can decrypt.
func newNameKey(clusterSecret []byte, recipients digest) nameKey {
	mac := hmac.New(sha256.New, clusterSecret)
	mac.Write(append([]byte("tercet backup chunk names\x00"), recipients[:]...))
	return mac.Sum(nil)
}

func (k nameKey) name(sum digest) digest {
	if len(k) == 0 {
		return sum
	}
	mac := hmac.New(sha256.New, k)
	mac.Write(sum[:])
	return digest(mac.Sum(nil))
}

// Recipients are the public keys to which a backup is encrypted.
type Recipients struct {
	keys   []string // sorted
	parsed []age.Recipient
	// headerBytes is the size of an age file before its payload segments. It is constant for the supported types of recipient.
	headerBytes int64
}

// An age file's payload is cut into segments, each with an authentication tag (https://age-encryption.org/v1).
const (
	ageSegmentBytes = 64 << 10
	ageTagBytes     = 16
)

// ParseRecipients parses age public keys. It returns nil if there are none.
func ParseRecipients(keys []string) (*Recipients, error) {
	if len(keys) == 0 {
		return nil, nil
	}
	r := new(Recipients)
	for i, key := range keys {
		// The error omits the key, which may be a private one.
		key = strings.TrimSpace(key)
		parsed, err := age.ParseRecipients(strings.NewReader(key))
		if err != nil || strings.Contains(key, "\n") {
			return nil, fmt.Errorf("recipient %d is not an age public key (age1...), as printed by age-keygen", i+1)
		}
		if !slices.Contains(r.keys, key) {
			r.keys, r.parsed = append(r.keys, key), append(r.parsed, parsed...)
		}
	}
	slices.Sort(r.keys)
	empty, err := r.encrypt(nil)
	if err != nil {
		return nil, err
	}
	r.headerBytes = int64(len(empty) - ageTagBytes)
	return r, nil
}

// hash identifies the set of recipients. It is empty for nil.
func (r *Recipients) hash() string {
	if r == nil {
		return ""
	}
	return digest(sha256.Sum256([]byte(strings.Join(r.keys, "\n")))).String()
}

// plaintextSize returns the size of the content of a stored chunk. For nil, chunks are stored as they are.
func (r *Recipients) plaintextSize(stored int64) int64 {
	if r == nil {
		return stored
	}
	const segment = ageSegmentBytes + ageTagBytes
	payload := stored - r.headerBytes - sha256.Size
	return payload - (payload+segment-1)/segment*ageTagBytes
}

func (r *Recipients) encrypt(plaintext []byte) ([]byte, error) {
	var out bytes.Buffer
	out.Grow(int(r.headerBytes) + len(plaintext) + (len(plaintext)/ageSegmentBytes+1)*ageTagBytes + sha256.Size)
	w, err := age.Encrypt(&out, r.parsed...)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(plaintext)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}

// sealChunk returns the stored form of a chunk: an age file, then a checksum that can be verified without an identity.
func (r *Recipients) sealChunk(name digest, content []byte) ([]byte, error) {
	ciphertext, err := r.encrypt(content)
	if err != nil {
		return nil, err
	}
	return append(ciphertext, chunkChecksum(name, ciphertext)...), nil
}

// chunkChecksum covers the name, so that it detects an object that is stored under another chunk's name.
func chunkChecksum(name digest, ciphertext []byte) []byte {
	h := sha256.New()
	h.Write(name[:])
	h.Write(ciphertext)
	return h.Sum(nil)
}

// openChunk checks the stored form of a chunk. With a decrypter it returns the content.
func openChunk(name digest, object []byte, d *decrypter) ([]byte, error) {
	end := len(object) - sha256.Size
	if end < 0 || !bytes.Equal(object[end:], chunkChecksum(name, object[:end])) {
		return nil, errChecksum
	}
	if d == nil {
		return nil, nil
	}
	content, err := decrypt(object[:end], d.identities)
	if err != nil {
		return nil, fmt.Errorf("cannot be decrypted: %w", err)
	}
	if sha256.Sum256(content) != d.hashes[name] {
		return nil, errors.New("does not have the content that the manifest lists")
	}
	return content, nil
}

type decrypter struct {
	identities []age.Identity
	// hashes maps each chunk's name to the SHA-256 of its plaintext.
	hashes map[digest]digest
}

// Unlock makes Restore and Verify decrypt the backup. It does nothing if the backup is not encrypted or there are no identities.
func (m *Manifest) Unlock(identities []age.Identity) error {
	if m.Encryption == nil || len(identities) == 0 {
		return nil
	}
	hashes, err := decrypt(m.Encryption.Hashes, identities)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return fmt.Errorf("%w: %s is encrypted to %s", ErrIdentity, m.ID(), strings.Join(m.Encryption.Recipients, ", "))
	}
	chunks := m.chunks()
	if err == nil && len(hashes) != len(chunks)*sha256.Size {
		err = fmt.Errorf("%d bytes for %d chunks", len(hashes), len(chunks))
	}
	if err != nil {
		return fmt.Errorf("%w: the list of hashes in %s: %w", ErrDamaged, manifestPath(m.ID()), err)
	}
	m.decrypter = &decrypter{identities, make(map[digest]digest, len(chunks))}
	for i, c := range chunks {
		m.decrypter.hashes[c.Sum] = digest(hashes[i*sha256.Size:])
	}
	return nil
}

func decrypt(ciphertext []byte, identities []age.Identity) ([]byte, error) {
	r, err := age.Decrypt(bytes.NewReader(ciphertext), identities...)
	if err != nil {
		return nil, err
	}
	out := bytes.NewBuffer(make([]byte, 0, len(ciphertext)+bytes.MinRead))
	_, err = io.Copy(out, r)
	return out.Bytes(), err
}
