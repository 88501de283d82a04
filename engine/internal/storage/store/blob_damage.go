package store

import (
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Pebble 2.1 panics when it finds corruption while it opens or rewrites a blob file. In a compaction
// nothing can recover that panic, and the next start repeats it. So the damage is found below Pebble,
// and returned as an error that Pebble only passes on.

// blobError is such an error.
type blobError struct{ *CorruptError }

func (e blobError) Unwrap() error { return e.CorruptError }

// isCorruption reports whether an error from Pebble means that one of its files is damaged.
func isCorruption(err error) bool {
	_, inBlob := errors.AsType[blobError](err)
	return inBlob || pebble.IsCorruptionError(err)
}

// openBlobFile opens a blob file that passes a check.
func openBlobFile(fs vfs.FS, name string, check func(objstorage.Readable) error, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.Open(name, options...)
	if err == nil {
		var readable objstorage.Readable
		if readable, err = sstable.NewSimpleReadable(f); err == nil {
			err = check(readable)
		}
		if err == nil {
			return f, nil
		}
		_ = f.Close() // read only
	}
	if isNotExist(err) || pebble.IsCorruptionError(err) {
		err = blobError{&CorruptError{File: name, Detail: err.Error(), Remedy: RemedyReplace}}
	}
	return nil, err
}

// rewriteCategory is the category with which Pebble creates the output of a rewrite. It runs one rewrite at a time.
const rewriteCategory vfs.DiskWriteCategory = "pebble-blob-file-rewrite"

// checkRewrite verifies the input of the rewrite that is about to create its output in dir. Any later error would be a panic.
func (st *Store) checkRewrite(dir string) error {
	fs := st.Config.FS
	f, err := openBlobFile(fs, fs.PathJoin(dir, *st.compactions.rewriting.Load()), CheckBlobFile)
	if err != nil {
		return err
	}
	return f.Close()
}

func checkBlobFooter(file objstorage.Readable) error {
	_, err := blob.NewFileReader(context.Background(), file, blob.FileReaderOptions{})
	return err
}

// Pebble has no validator for blob files, and does not export the decoder of their index. That is a columnar block, in
// which one column has the offset of each value block and of the end of the last.
const (
	blobIndexHeaderBytes   = 4
	blobIndexOffsetsColumn = 1
)

// CheckBlobFile verifies the checksums of all blocks of a blob file, and leaves it open.
func CheckBlobFile(file objstorage.Readable) error {
	ctx := context.Background()
	r, err := blob.NewFileReader(ctx, file, blob.FileReaderOptions{})
	if err != nil {
		return err
	}
	index, err := r.ReadIndexBlock(ctx, block.NoReadEnv, nil)
	if err != nil {
		return err
	}
	defer index.Release()
	columns := colblk.DecodeBlock(index.BlockData(), blobIndexHeaderBytes)
	offsets := colblk.DecodeColumn(&columns, blobIndexOffsetsColumn, columns.Rows()+1, colblk.DataTypeUint, colblk.DecodeUnsafeUints)
	for i := range columns.Rows() {
		h := block.Handle{Offset: offsets.At(i), Length: offsets.At(i+1) - offsets.At(i) - block.TrailerLen}
		values, err := r.ReadValueBlock(ctx, block.NoReadEnv, nil, h)
		if err != nil {
			return err
		}
		values.Release()
	}
	return nil
}
