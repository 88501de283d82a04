package checkpoint

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// Export is a copy of a durable checkpoint, made by hard links, to be sent to another node.
type Export struct {
	// Meta is the checkpoint's log position.
	Meta proto.Meta
	// Files lists the export's files, sorted by name.
	Files []ExportFile

	fs  vfs.FS
	dir string
}

// ExportFile is one file of an Export.
type ExportFile struct {
	Name string
	Size int64
}

// ExportTo exports the durable checkpoint into dir, replacing an earlier export there. It makes a checkpoint first if fresh is set or
// there is none.
func ExportTo(sh *shard.Shard, dir string, fresh bool) (*Export, error) {
	return export(sh, dir, fresh, true)
}

// ExportRows exports the durable checkpoint without listing its packs in Files. The receiver asks
// for the payloads that it lacks: see SupplyPayloads. Packs may be missing or damaged.
func ExportRows(sh *shard.Shard) (*Export, error) {
	return export(sh, sh.Store.ExportDir(), false, false)
}

func export(sh *shard.Shard, dir string, fresh, withPacks bool) (*Export, error) {
	sh.Store.CheckpointMu.Lock()
	defer sh.Store.CheckpointMu.Unlock()
	if err := sh.Store.Err(); err != nil {
		return nil, err
	}
	if sh.Store.Installed != nil && fresh {
		return nil, errors.New("engine: a snapshot is being installed")
	}
	if fresh || sh.Store.Durable.Load() == nil {
		if _, err := checkpointLocked(sh); err != nil {
			return nil, err
		}
	}
	fs := sh.Store.Config.FS
	x := &Export{Meta: sh.Store.Durable.Load().Meta(), fs: fs, dir: dir}
	if err := fs.RemoveAll(x.dir); err != nil {
		return nil, fmt.Errorf("engine: removing an earlier export: %w", err)
	}
	if err := sh.Store.DB.Checkpoint(x.dir); err != nil {
		return nil, fmt.Errorf("engine: exporting: %w", err)
	}
	sizes, more := make(map[string]int64), uint64(0)
	packs := sh.Store.Packs.Durable()
	for _, k := range packs {
		more += k.DiskBytes
	}
	for _, k := range packs {
		more -= k.DiskBytes
		name := pack.Name(k.Number)
		if !withPacks {
			// The link only keeps the file from being deleted. Without it, the live store is read.
			_ = fs.Link(sh.Store.Packs.Path(k.Number), fs.PathJoin(x.dir, name))
			continue
		}
		if err := (store.FS{FS: fs}).LinkOrCopy(sh.Store.Packs.Path(k.Number), fs.PathJoin(x.dir, name), more); err != nil {
			return nil, errors.Join(fmt.Errorf("engine: exporting: %w", err), x.Close())
		}
		sizes[name] = int64(k.Size)
	}
	names, err := fs.List(x.dir)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("engine: listing the export: %w", err), x.Close())
	}
	slices.Sort(names)
	for _, name := range names {
		if _, isPack := pack.Number(name); isPack && !withPacks {
			continue
		}
		st, err := fs.Stat(fs.PathJoin(x.dir, name))
		if err != nil {
			return nil, errors.Join(fmt.Errorf("engine: sizing the export: %w", err), x.Close())
		}
		size, ok := sizes[name]
		if !ok {
			size = st.Size()
		}
		x.Files = append(x.Files, ExportFile{Name: name, Size: size})
	}
	return x, nil
}

// Open opens an exported file for reading. The reader ends at the listed size, although a payload file may have grown since.
func (x *Export) Open(name string) (io.ReadCloser, error) {
	i := slices.IndexFunc(x.Files, func(f ExportFile) bool { return f.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("engine: %q is not part of the export", name)
	}
	f, err := x.fs.Open(x.fs.PathJoin(x.dir, name), vfs.SequentialReadsOption)
	if err != nil {
		return nil, fmt.Errorf("engine: opening %s: %w", name, err)
	}
	return exportReader{io.LimitReader(f, x.Files[i].Size), f}, nil
}

type exportReader struct {
	io.Reader
	io.Closer
}

// Close deletes the exported files.
func (x *Export) Close() error {
	if err := x.fs.RemoveAll(x.dir); err != nil {
		return fmt.Errorf("engine: removing the export: %w", err)
	}
	return nil
}
