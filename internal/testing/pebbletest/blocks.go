// Package pebbletest locates the blocks of Pebble's files, so that tests can damage each kind.
package pebbletest

import (
	"bytes"
	"path"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
)

// CommonKinds are the kinds of block in a store that has a large delayed message and has deleted a range of rows.
var CommonKinds = []string{"filter", "data", "index", "range deletions", "properties", "blob references", "metaindex", "footer",
	"blob values", "blob index", "blob footer"}

// RareKinds need a very large table, or a row that is overwritten while a snapshot is open.
var RareKinds = []string{"top index", "old values", "old value index"}

// Offset returns where a block of that kind begins in a file, or -1 if the file has none.
func Offset(tb testing.TB, name string, content []byte, kind string) int {
	tb.Helper()
	var blocks map[string]block.Handle
	switch path.Ext(name) {
	case ".sst":
		blocks = tableBlocks(tb, content)
	case ".blob":
		blocks = blobBlocks(tb, content)
	}
	if h := blocks[kind]; h.Length > 0 {
		return int(h.Offset)
	}
	return -1
}

func tableBlocks(tb testing.TB, content []byte) map[string]block.Handle {
	r, err := sstable.NewMemReader(content, pebble.DefaultOptions().MakeReaderOptions())
	if err != nil {
		tb.Fatal(err)
	}
	defer r.Close()
	l, err := r.Layout()
	if err != nil {
		tb.Fatal(err)
	}
	blocks := map[string]block.Handle{"top index": l.TopIndex, "range deletions": l.RangeDel, "old value index": l.ValueIndex,
		"properties": l.Properties, "blob references": l.BlobReferenceIndex, "metaindex": l.MetaIndex, "footer": l.Footer}
	if len(l.Data) > 0 {
		blocks["data"], blocks["index"], blocks["filter"] = l.Data[len(l.Data)/2].Handle, l.Index[0], l.Filter[0].Handle
	}
	if len(l.ValueBlock) > 0 {
		blocks["old values"] = l.ValueBlock[0]
	}
	return blocks
}

func blobBlocks(tb testing.TB, content []byte) map[string]block.Handle {
	var file objstorage.MemObj
	_ = file.Write(bytes.Clone(content)) // in memory
	r, err := blob.NewFileReader(tb.Context(), &file, blob.FileReaderOptions{})
	if err != nil {
		tb.Fatal(err)
	}
	defer r.Close()
	index := r.IndexHandle()
	footer := index.Offset + index.Length + block.TrailerLen
	return map[string]block.Handle{"blob values": {Length: index.Offset}, "blob index": index,
		"blob footer": {Offset: footer, Length: uint64(len(content)) - footer}}
}
