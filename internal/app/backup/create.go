package backup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sync/errgroup"
)

// parallel is the number of chunks that are written or read at a time. It bounds memory use.
const parallel = 4

// Progress is called as an operation advances, with the bytes done and their total.
type Progress func(done, total int64)

// Source requests a backup stream from a node, given the request body.
type Source func(ctx context.Context, request []byte) (io.ReadCloser, error)

// Create stores a new backup. It returns the manifest and the number of bytes that the destination did not have yet.
func Create(ctx context.Context, s Store, source Source, progress Progress) (m *Manifest, copied int64, err error) {
	lock, err := s.Lock(ctx, false)
	if err != nil {
		return nil, 0, err
	}
	defer lock.Release()
	known, err := storedChunks(ctx, s)
	if err != nil {
		return nil, 0, err
	}
	uploads, uploadCtx := errgroup.WithContext(ctx)
	uploads.SetLimit(parallel)
	stream, err := source(uploadCtx, encodeKnown(known))
	if err != nil {
		return nil, 0, err
	}
	defer stream.Close()
	m, err = receive(stream, progress, func(c chunk, data []byte) {
		if !known[c] {
			known[c] = true
			copied += int64(c.Size)
			uploads.Go(func() error { return s.Put(uploadCtx, c.path(), data) })
		}
	})
	if uploadErr := uploads.Wait(); uploadErr != nil { // it cancelled the stream
		err = fmt.Errorf("writing to %s: %w", s.Path(""), uploadErr)
	}
	if err != nil {
		return nil, 0, err
	}
	return m, copied, commit(ctx, s, lock, m)
}

// receive reads a stream, passes the chunks whose content it includes to store, and returns the complete manifest.
func receive(stream io.Reader, progress Progress, store func(chunk, []byte)) (*Manifest, error) {
	r := bufio.NewReader(stream)
	m, err := readManifest(r)
	if err != nil {
		return nil, err
	}
	done, total := int64(0), m.Size()
	for i := range m.Files {
		f := &m.Files[i]
		for n := range f.chunkCount() {
			c, data, err := readChunk(r, f.chunkSize(n))
			if err != nil {
				return nil, err
			}
			if data != nil {
				store(c, data)
			}
			f.Chunks = append(f.Chunks, c.Sum)
			done += int64(c.Size)
			progress(done, total)
		}
	}
	// The node ends the response once it has released the export, so the next backup does not find it busy.
	if _, err := r.ReadByte(); !errors.Is(err, io.EOF) {
		return nil, transferError(errors.Join(errors.New("the response did not end after the last chunk"), err))
	}
	return m, nil
}

// commit writes the manifest if all its chunks are there: the lock does not stop a person or a lifecycle rule from removing one.
func commit(ctx context.Context, s Store, lock Lock, m *Manifest) error {
	stored, err := storedChunks(ctx, s)
	if err != nil {
		return err
	}
	for _, c := range m.chunks() {
		if !stored[c] {
			return fmt.Errorf("%s was deleted or archived during the backup, so no backup was made: run it again", s.Path(c.path()))
		}
	}
	data, err := m.encode()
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
func storedChunks(ctx context.Context, s Store) (map[chunk]bool, error) {
	objects, err := s.List(ctx, chunkDir)
	if err != nil {
		return nil, err
	}
	stored := make(map[chunk]bool, len(objects))
	for name, o := range objects {
		var sum digest
		if sum.UnmarshalText([]byte(name)) == nil && o.Size <= chunkBytes && !o.Archived {
			stored[chunk{sum, uint32(o.Size)}] = true
		}
	}
	return stored, nil
}
