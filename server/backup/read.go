package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
)

// ids returns the IDs of the complete backups, oldest first.
func ids(ctx context.Context, s Store) ([]string, error) { return idsIn(ctx, s, manifestDir) }

func idsIn(ctx context.Context, s Store, folder string) (ids []string, err error) {
	files, err := s.List(ctx, folder)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if id, ok := strings.CutSuffix(name, ".json"); ok && !strings.HasPrefix(id, ".") {
			ids = append(ids, id)
		}
	}
	return ids, err
}

func readStored(ctx context.Context, s Store, id string) (*Manifest, error) {
	data, err := s.Get(ctx, manifestPath(id))
	if err != nil {
		return nil, err
	}
	m := new(Manifest)
	if err = decodeChecksummed(data, m); err == nil && m.ID() != id {
		err = fmt.Errorf("it is the manifest of backup %s", m.ID())
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrDamaged, s.Path(manifestPath(id)), err)
	}
	return m, m.checkFormat()
}

// List returns the complete backups, oldest first. If some manifests cannot be read, it returns the others and an error.
func List(ctx context.Context, s Store) (all []*Manifest, err error) {
	names, err := ids(ctx, s)
	for _, id := range names {
		m, readErr := readStored(ctx, s, id)
		err = errors.Join(err, readErr)
		if readErr == nil {
			all = append(all, m)
		}
	}
	return all, err
}

// Find returns the backup with the ID, or the newest one for "". It does not fall back to an older one if that is damaged.
func Find(ctx context.Context, s Store, id string) (*Manifest, error) {
	names, err := ids(ctx, s)
	switch {
	case err != nil:
		return nil, err
	case len(names) == 0:
		return nil, fmt.Errorf("%w in %s", ErrNotFound, s.Path(""))
	case id == "":
		id = names[len(names)-1]
	case !slices.Contains(names, id):
		return nil, fmt.Errorf("%w with ID %q in %s", ErrNotFound, id, s.Path(""))
	}
	return readStored(ctx, s, id)
}

// Verify reads every chunk of the backups once. Its error names each missing, damaged or archived one and the backups that need it.
// It also decrypts the chunks of unlocked backups.
func Verify(ctx context.Context, s Store, backups []*Manifest, progress Progress) error {
	var chunks []storedChunk
	var done, total int64
	users := make(map[chunk][]string)
	for _, m := range backups {
		for _, c := range m.chunks() {
			if users[c.chunk] == nil {
				chunks, total = append(chunks, c), total+int64(c.Size)
			}
			if !slices.Contains(users[c.chunk], m.ID()) {
				users[c.chunk] = append(users[c.chunk], m.ID())
			}
		}
	}
	var damage []error
	for f := range fetch(ctx, s, chunks) {
		if unusable(f.err) {
			damage = append(damage, fmt.Errorf("%w (needed by %s)", f.err, strings.Join(users[f.chunk], ", ")))
		} else if f.err != nil {
			return errors.Join(append(damage, f.err)...)
		}
		done += int64(f.Size)
		progress(done, total)
	}
	return errors.Join(damage...)
}

// chunkResults remembers which stored chunks are intact (nil) and why the others are unusable, so that each is read once.
type chunkResults map[chunk]error

// check reads those chunks of a backup that have no result yet, and returns the unusable ones.
func (r chunkResults) check(ctx context.Context, s Store, m *Manifest, progress Progress) (bad []chunk, err error) {
	var unread []storedChunk
	var done, total int64
	all := m.chunks()
	for _, c := range all {
		if _, ok := r[c.chunk]; !ok {
			unread, total = append(unread, c), total+int64(c.Size)
		}
	}
	for f := range fetch(ctx, s, unread) {
		if f.err != nil && !unusable(f.err) {
			return nil, f.err
		}
		r[f.chunk] = f.err
		done += int64(f.Size)
		progress(done, total)
	}
	for _, c := range all {
		if r[c.chunk] != nil {
			bad = append(bad, c.chunk)
		}
	}
	return bad, nil
}

// fetched is a chunk that was read and verified, or the reason why not.
type fetched struct {
	chunk
	data []byte // the plaintext, unless the backup is encrypted and not unlocked
	err  error
}

// fetch yields the chunks in order, reading a few ahead.
func fetch(ctx context.Context, s Store, chunks []storedChunk) iter.Seq[fetched] {
	return func(yield func(fetched) bool) {
		var reads sync.WaitGroup
		defer reads.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		var pending []chan fetched
		for len(chunks)+len(pending) > 0 {
			for ; len(chunks) > 0 && len(pending) < parallel; chunks = chunks[1:] {
				c, result := chunks[0], make(chan fetched, 1)
				pending = append(pending, result)
				reads.Go(func() { result <- fetchOne(ctx, s, c) })
			}
			if !yield(<-pending[0]) {
				return
			}
			pending = pending[1:]
		}
	}
}

func fetchOne(ctx context.Context, s Store, c storedChunk) fetched {
	if ctx.Err() != nil {
		return fetched{chunk: c.chunk, err: context.Cause(ctx)}
	}
	data, err := s.Get(ctx, c.path())
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w: %s is missing", ErrDamaged, s.Path(c.path()))
	} else if err == nil {
		if data, err = c.decode(data); err != nil {
			err = fmt.Errorf("%w: %s %w", ErrDamaged, s.Path(c.path()), err)
		}
	}
	return fetched{c.chunk, data, err}
}

var errChecksum = errors.New("does not match its checksum")

// decode checks a stored object and returns its content.
func (c storedChunk) decode(object []byte) ([]byte, error) {
	if c.backup.Encryption != nil {
		return openChunk(c.Sum, object, c.backup.decrypter)
	}
	if sha256.Sum256(object) != c.Sum {
		return nil, errChecksum
	}
	return object, nil
}
