package backup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// parallel is the number of chunks that are written or read at a time. It bounds memory use.
const parallel = 4

// Progress is called as an operation advances, with the bytes done and their total.
type Progress func(done, total int64)

// Source requests a backup stream from a node, given the request body and the hash of the recipients, which is empty without encryption.
type Source func(ctx context.Context, request []byte, recipientsHash string) (io.ReadCloser, error)

// CreateOptions configure Create.
type CreateOptions struct {
	// EncryptTo, if set, encrypts the backup.
	EncryptTo *Recipients
	// AllowPlaintext lets an unencrypted backup be the first in its destination, or follow an encrypted one.
	AllowPlaintext bool
	// SkipReadBack checks only the size of the stored chunks that the backup reuses.
	SkipReadBack bool
	// Cell is the value of Manifest.Cell.
	Cell *int
	// CheckCluster, if set, can refuse the cluster that responded before anything is stored.
	CheckCluster func(clusterID string) error
	// Transfer and ReadBack report the progress of the two phases. They must be set.
	Transfer, ReadBack Progress
}

// Result is the result of Create.
type Result struct {
	*Manifest
	// CopiedBytes counts the data that the destination did not have.
	CopiedBytes int64
	// Repaired lists the stored chunks that were damaged and have been replaced.
	Repaired []string
}

// transfersMax bounds the transfers of one backup. A second one replaces the damaged chunks that the first would have reused. Its
// checkpoint is newer, so it can meet further ones.
const transfersMax = 3

type creation struct {
	CreateOptions
	store  Store
	source Source
	// known are the chunks that need no transfer.
	known   map[chunk]bool
	results chunkResults
	created Result
}

// Create stores a new backup.
func Create(ctx context.Context, s Store, source Source, o CreateOptions) (Result, error) {
	lock, err := s.Lock(ctx, false)
	if err != nil {
		return Result{}, err
	}
	defer lock.Release()
	if o.EncryptTo == nil && !o.AllowPlaintext { // before the node spends time on checking its data
		if all, err := ids(ctx, s); err != nil {
			return Result{}, err
		} else if len(all) == 0 {
			return Result{}, fmt.Errorf("no backup was made: the first one in %s would hold every message and secret in clear text: %w", s.Path(""), ErrPlaintext)
		}
	}
	c := &creation{CreateOptions: o, store: s, source: source, results: chunkResults{}}
	if c.known, err = storedChunks(ctx, s, o.EncryptTo); err != nil {
		return Result{}, err
	}
	for attempt := 1; ; attempt++ {
		m, err := c.transfer(ctx)
		var bad []chunk
		if err == nil && !o.SkipReadBack {
			bad, err = c.results.check(ctx, s, m, o.ReadBack)
		}
		switch {
		case err != nil:
			return Result{}, err
		case len(bad) == 0:
			c.created.Manifest = m
			return c.created, commit(ctx, s, lock, m, o.EncryptTo)
		case attempt == transfersMax:
			return Result{}, fmt.Errorf("no backup was made in %d transfers: %w", attempt, c.results[bad[0]])
		}
		for _, b := range bad {
			delete(c.known, b)
		}
	}
}

// transfer requests a backup from the node, stores the chunks that are not known, and returns the manifest.
func (c *creation) transfer(ctx context.Context) (*Manifest, error) {
	uploads, ctx := errgroup.WithContext(ctx)
	uploads.SetLimit(parallel)
	stream, err := c.source(ctx, encodeKnown(c.known), c.EncryptTo.hash())
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	m, err := c.receive(ctx, stream, func(k chunk, data []byte) {
		if c.known[k] {
			return
		}
		if c.results[k] != nil {
			c.created.Repaired = append(c.created.Repaired, c.store.Path(k.path()))
		}
		c.known[k], c.results[k] = true, nil
		c.created.CopiedBytes += int64(k.Size)
		uploads.Go(func() (err error) {
			if c.EncryptTo != nil {
				if data, err = c.EncryptTo.sealChunk(k.Sum, data); err != nil {
					return err
				}
			}
			return c.store.Put(ctx, k.path(), data)
		})
	})
	if uploadErr := uploads.Wait(); uploadErr != nil { // it cancelled the stream
		return nil, fmt.Errorf("writing to %s: %w", c.store.Path(""), uploadErr)
	}
	return m, err
}

// receive reads a stream, passes the chunks whose content it includes to store, and returns the complete manifest.
func (c *creation) receive(ctx context.Context, stream io.Reader, store func(chunk, []byte)) (*Manifest, error) {
	r := bufio.NewReader(stream)
	h, err := readHeader(r)
	if err != nil {
		return nil, err
	}
	m, to := h.Manifest, c.EncryptTo
	m.Cell = c.Cell
	if c.CheckCluster != nil {
		if err := c.CheckCluster(m.Cluster); err != nil {
			return nil, err
		}
	}
	if to == nil && !c.AllowPlaintext {
		if err := checkPlaintext(ctx, c.store, m.Cluster); err != nil {
			return nil, fmt.Errorf("no backup was made: %w", err)
		}
	}
	if to != nil && len(h.NameKey) == 0 {
		return nil, fmt.Errorf("no backup was made: node %s runs tercet %s, which does not support encrypted backups; upgrade it", m.Node, m.Version)
	}
	var hashes []byte
	done, total := int64(0), m.Size()
	for i := range m.Files {
		f := &m.Files[i]
		for n := range f.chunkCount() {
			sum, data, err := readChunk(r, f.chunkSize(n))
			if err != nil {
				return nil, err
			}
			k := chunk{h.NameKey.name(sum), f.chunkSize(n)}
			if data != nil {
				store(k, data)
			}
			f.Chunks, hashes = append(f.Chunks, k.Sum), append(hashes, sum[:]...)
			done += int64(k.Size)
			c.Transfer(done, total)
		}
	}
	// The node ends the response once it has released the export, so the next backup does not find it busy.
	if _, err := r.ReadByte(); !errors.Is(err, io.EOF) {
		return nil, transferError(errors.Join(errors.New("the response did not end after the last chunk"), err))
	}
	if to != nil {
		m.Encryption = &Encryption{Recipients: to.keys}
		m.Encryption.Hashes, err = to.encrypt(hashes)
	}
	return m, err
}

// checkPlaintext fails if a cluster's last backup is encrypted. Before its first, any encrypted
// backup counts, because a restore or a recovery gives the same data a new cluster ID.
func checkPlaintext(ctx context.Context, s Store, cluster string) error {
	all, err := ids(ctx, s)
	if err != nil {
		return err
	}
	var refusal error
	for _, id := range slices.Backward(all) {
		m, err := readStored(ctx, s, id) // a later format gives both a manifest and an error
		switch {
		case unusable(err):
			continue
		case m == nil:
			return err
		case m.Encryption != nil:
			refusal = fmt.Errorf("backup %s in %s is encrypted: %w", id, s.Path(""), ErrPlaintext)
		case m.Cluster == cluster:
			refusal = nil
		}
		if m.Cluster == cluster {
			break
		}
	}
	return refusal
}

// commit writes the manifest if all its chunks are there: the lock does not stop a person or a lifecycle rule from removing one.
func commit(ctx context.Context, s Store, lock Lock, m *Manifest, to *Recipients) error {
	stored, err := storedChunks(ctx, s, to)
	if err != nil {
		return err
	}
	for _, c := range m.chunks() {
		if !stored[c.chunk] {
			return fmt.Errorf("%s was deleted or archived during the backup, so no backup was made: run it again", s.Path(c.path()))
		}
	}
	taken, err := ids(ctx, s)
	if err != nil {
		return err
	}
	for slices.Contains(taken, m.ID()) { // the clocks of different cells can give the same ID
		m.Created = m.Created.Add(time.Millisecond)
	}
	data, err := encodeChecksummed(m)
	if err != nil {
		return err
	}
	if err := lock.Check(ctx); err != nil {
		return fmt.Errorf("no backup was made; the next one reuses what was copied: %w", err)
	}
	if err := s.Put(ctx, manifestPath(m.ID()), data); err != nil {
		return err
	}
	if err := lock.Check(ctx); err != nil {
		return fmt.Errorf("backup %s may be incomplete; check it with tercet backup verify: %w", m.ID(), err)
	}
	return nil
}

// storedChunks returns the chunks that a restore could read. Archived ones are left out, so a backup uploads them again.
func storedChunks(ctx context.Context, s Store, to *Recipients) (map[chunk]bool, error) {
	objects, err := s.List(ctx, chunkDir)
	if err != nil {
		return nil, err
	}
	stored := make(map[chunk]bool, len(objects))
	for name, o := range objects {
		var sum digest
		if size := to.plaintextSize(o.Size); sum.UnmarshalText([]byte(name)) == nil && size > 0 && size <= chunkBytes && !o.Archived {
			stored[chunk{sum, uint32(size)}] = true
		}
	}
	return stored, nil
}
