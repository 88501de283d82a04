package engine

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"
	sblock "github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// Names in the engine's directory.
const (
	currentFile      = "CURRENT"
	durableFile      = "DURABLE"
	generationPrefix = "gen-"
	exportPrefix     = "export-"
)

func generationName(n uint64) string { return fmt.Sprintf("%s%06d", generationPrefix, n) }

func generationNumber(name string) (uint64, bool) {
	digits, ok := strings.CutPrefix(name, generationPrefix)
	if !ok || len(digits) < 6 {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	return n, err == nil && generationName(n) == name
}

// CorruptError reports that the store is damaged and cannot be used.
type CorruptError struct {
	File   string
	Detail string
	Remedy string
}

// Error implements error.
func (e *CorruptError) Error() string {
	text := fmt.Sprintf("engine: %s: %s", e.File, e.Detail)
	if e.Remedy != "" {
		text += "; " + e.Remedy
	}
	return text
}

// damaged, when deferred, turns a panic into a *CorruptError and stops the engine. Pebble panics on some damaged blob files. Use it only
// around store reads, so that it hides no other panic.
func (st *storeState) recoverCorruption(err *error) {
	if p := recover(); p != nil {
		*err = &CorruptError{File: st.o.FS.PathJoin(st.o.Dir, generationName(st.gen)), Detail: fmt.Sprint("reading failed: ", p), Remedy: remedyReplace}
		st.fail(*err)
	}
}

const remedyReplace = "replace this node from the others: tercet cluster replace NODE"

// Open opens the store that CURRENT points to, creating the first one, and loads its checkpoint.
func Open(o Options) (*Engine, error) {
	e := &Engine{shard: newShard(o.config())}
	e.shard.Keyspace.streams, e.speculations.sh = (*topicMirror)(e.shard), e.shard
	if err := openStore(e.shard); err != nil {
		return nil, err
	}
	return e, nil
}

// openStore opens the current generation, which it creates in an empty directory, and loads its checkpoint.
func openStore(sh *shardState) error {
	o := &sh.o
	fs := o.FS
	// An earlier process may have crashed after replacing CURRENT but before syncing the directory.
	if err := errors.Join(mkdirSync(fs, o.Dir), syncDir(fs, o.Dir)); err != nil {
		return err
	}
	gen, ok, err := readCurrent(fs, o.Dir)
	if err != nil {
		return err
	}
	if !ok {
		if gen, err = createFirst(sh); err != nil {
			return err
		}
	}
	if err := sh.removeLeftovers(gen); err != nil {
		return err
	}
	if err := openGeneration(sh, gen); err != nil {
		return sh.asCorruption(gen, err)
	}
	if err := sh.checkDurable(); err != nil {
		return errors.Join(err, closeStore(sh.Keyspace))
	}
	return nil
}

// asCorruption turns an error from opening a generation into a *CorruptError if its files are damaged or missing.
func (st *storeState) asCorruption(gen uint64, err error) error {
	if _, ok := errors.AsType[*CorruptError](err); ok {
		return err
	}
	// Pebble does not mark mismatches between its manifest and the directory as corruption, so match the text.
	inconsistent := strings.Contains(err.Error(), "object size mismatch") || strings.Contains(err.Error(), "unknown to the objstorage provider")
	if !inconsistent && !pebble.IsCorruptionError(err) && !isNotExist(err) {
		return err
	}
	return &CorruptError{File: st.o.FS.PathJoin(st.o.Dir, generationName(gen)), Detail: err.Error(), Remedy: remedyReplace}
}

// writeDurable records the last checkpoint in the DURABLE file. Pebble treats a damaged manifest as truncated and silently opens an older
// state; checkDurable uses this file to detect that.
func (st *storeState) writeDurable(s *state) error {
	line := fmt.Sprintf("%s %d %d", generationName(st.gen), s.index, s.term)
	return writeFile(st.o.FS, st.o.Dir, durableFile, fmt.Sprintf("%s %016x\n", line, xxhash.Sum64String(line)))
}

func (st *storeState) checkDurable() error {
	path := st.o.FS.PathJoin(st.o.Dir, durableFile)
	text, err := readFile(st.o.FS, path)
	if isNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}
	var gen string
	var index, term, sum uint64
	n, err := fmt.Sscanf(text, "%s %d %d %x\n", &gen, &index, &term, &sum)
	line := fmt.Sprintf("%s %d %d", gen, index, term)
	if n != 4 || err != nil || text != fmt.Sprintf("%s %016x\n", line, xxhash.Sum64String(line)) {
		return &CorruptError{File: path, Detail: fmt.Sprintf("holds %q", text), Remedy: remedyReplace}
	}
	if have := st.DurableMeta().Index; gen == generationName(st.gen) && have < index {
		return &CorruptError{File: st.o.FS.PathJoin(st.o.Dir, gen), Detail: fmt.Sprintf("has the checkpoint at index %d, but a later one at index %d was written", have, index), Remedy: remedyReplace}
	}
	return nil
}

// createFirst creates the first generation and then CURRENT. A crash in between leaves a generation without a checkpoint, which is reused.
// If a generation has a checkpoint, the missing CURRENT is reported as corruption.
func createFirst(sh *shardState) (uint64, error) {
	fs := sh.o.FS
	names, err := fs.List(sh.o.Dir)
	if err != nil {
		return 0, fmt.Errorf("engine: listing %s: %w", sh.o.Dir, err)
	}
	for _, name := range names {
		if _, ok := generationNumber(name); !ok {
			continue
		}
		if name != generationName(1) {
			return 0, &CorruptError{File: fs.PathJoin(sh.o.Dir, currentFile), Detail: "missing, though " + name + " exists", Remedy: remedyReplace}
		}
		if err := openGeneration(sh, 1); err != nil {
			return 0, err
		}
		held := sh.durable.Load()
		if err := closeStore(sh.Keyspace); err != nil {
			return 0, fmt.Errorf("engine: closing %s: %w", name, err)
		}
		if held != nil {
			return 0, &CorruptError{File: fs.PathJoin(sh.o.Dir, currentFile), Detail: "missing, though " + name + " holds a checkpoint", Remedy: remedyReplace}
		}
		return 1, writeCurrent(fs, sh.o.Dir, 1)
	}
	if err := openGeneration(sh, 1); err != nil {
		return 0, err
	}
	if err := closeStore(sh.Keyspace); err != nil {
		return 0, fmt.Errorf("engine: creating the store: %w", err)
	}
	if err := syncDir(fs, fs.PathJoin(sh.o.Dir, generationName(1))); err != nil {
		return 0, err
	}
	return 1, writeCurrent(fs, sh.o.Dir, 1)
}

// removeLeftovers deletes the directories left by an interrupted snapshot install or export.
func (st *storeState) removeLeftovers(current uint64) error {
	names, err := st.o.FS.List(st.o.Dir)
	if err != nil {
		return fmt.Errorf("engine: listing %s: %w", st.o.Dir, err)
	}
	for _, name := range names {
		n, isGen := generationNumber(name)
		if isGen && n != current || strings.HasPrefix(name, exportPrefix) {
			st.o.Logger.Info("removing the remains of an interrupted snapshot install or export", "name", name)
			if err := st.o.FS.RemoveAll(st.o.FS.PathJoin(st.o.Dir, name)); err != nil {
				return fmt.Errorf("engine: removing %s: %w", name, err)
			}
		}
	}
	return nil
}

// openGeneration opens a generation's store and loads its checkpoint.
func openGeneration(sh *shardState, gen uint64) error {
	db, err := pebble.Open(sh.o.FS.PathJoin(sh.o.Dir, generationName(gen)), sh.pebbleOptions(false))
	if err != nil {
		return fmt.Errorf("engine: opening %s: %w", generationName(gen), err)
	}
	sh.packs.Close()
	sh.db, sh.gen = db, gen
	sh.packs = sh.newPacks(sh.o.FS.PathJoin(sh.o.Dir, generationName(gen)))
	err = sh.load()
	if err == nil {
		err = sh.packs.RemoveUnlisted()
	}
	if err != nil {
		return errors.Join(err, closeStore(sh.Keyspace))
	}
	return nil
}

// closeStore closes the files of the generation in use.
func closeStore(ks *keyspaceState) error {
	ks.compactor.stop()
	ks.packs.Close()
	return ks.db.Close()
}

// storeFormat is the Pebble format that every release so far writes. Pebble upgrades a store irreversibly when it opens it with
// a newer format, and snapshots carry its files to other nodes, so raising this needs a feature level.
const storeFormat = pebble.FormatValueSeparation

// memTablesMax is the number of memtables at which Pebble stalls writes.
const memTablesMax = 4

func (st *storeState) pebbleOptions(readOnly bool) *pebble.Options {
	o := &pebble.Options{
		FS:                          storeFS{st.o.FS},
		ReadOnly:                    readOnly,
		DisableWAL:                  true,
		FormatMajorVersion:          storeFormat,
		CacheSize:                   st.o.CacheBytes,
		MemTableSize:                uint64(st.o.MemTableBytes),
		MemTableStopWritesThreshold: memTablesMax,
		L0CompactionThreshold:       4,
		L0StopWritesThreshold:       40,
		LBaseMaxBytes:               64 << 20,
		BytesPerSync:                256 << 10,
		FlushDelayDeleteRange:       10 * time.Second,
		CompactionConcurrencyRange:  func() (int, int) { return 1, 2 },
		Logger:                      pebbleLogger{st.o.Logger.Named("pebble"), st},
	}
	// Store delayed payloads in blob files, so that compactions do not rewrite them. Compression is off, because its CPU cost per message
	// outweighs the disk space saved.
	o.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy {
		return pebble.ValueSeparationPolicy{Enabled: true, MinimumSize: 1 << 10, MaxBlobReferenceDepth: 10, RewriteMinimumAge: 30 * time.Second, TargetGarbageRatio: 0.3}
	}
	// Keep keyspace values inline in their tables, so that a read needs one block and Pebble can account for the space that deletions free.
	o.Experimental.SpanPolicyFunc = pebble.MakeStaticSpanPolicyFunc(bytes.Compare, pebble.KeyRange{Start: []byte{rowKeyspace}, End: []byte{rowKeyspace + 1}},
		pebble.SpanPolicy{ValueStoragePolicy: pebble.ValueStorageLowReadLatency})
	for i := range o.Levels {
		o.Levels[i].Compression = func() *sstable.CompressionProfile { return sblock.NoCompression }
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10) // creating a Valkey key starts with a lookup that misses
	}
	o.EventListener = &pebble.EventListener{
		BackgroundError: func(err error) { st.fail(fmt.Errorf("engine: the store failed in the background: %w", err)) },
		FlushEnd: func(pebble.FlushInfo) {
			select {
			case st.flushed <- struct{}{}:
			default:
			}
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			st.fail(&CorruptError{File: info.Path, Detail: fmt.Sprint(info.Details), Remedy: remedyReplace})
		},
	}
	return o
}

// pebbleLogger forwards Pebble's log messages. Pebble calls Fatalf on unrecoverable errors, such as a failed manifest write, and expects it
// not to return.
type pebbleLogger struct {
	l  hclog.Logger
	st *storeState
}

// Infof implements pebble.Logger.
func (p pebbleLogger) Infof(format string, args ...any) {
	if p.l.IsTrace() {
		p.l.Trace(fmt.Sprintf(format, args...))
	}
}

// Errorf implements pebble.Logger.
func (p pebbleLogger) Errorf(format string, args ...any) { p.l.Error(fmt.Sprintf(format, args...)) }

// Fatalf implements pebble.Logger.
func (p pebbleLogger) Fatalf(format string, args ...any) {
	msg := fmt.Sprintf(format, args...)
	p.l.Error(msg)
	p.st.fail(errors.New("engine: fatal store error: " + msg))
	if p.st.o.fatal != nil {
		p.st.o.fatal()
	}
	panic("engine: fatal store error: " + msg)
}

// Close closes the store without a checkpoint. Entries applied since the last checkpoint must be replayed from the log.
func (e *Engine) Close() error {
	e.shard.cpMu.Lock()
	defer e.shard.cpMu.Unlock()
	e.shard.dbMu.Lock()
	defer e.shard.dbMu.Unlock()
	e.shard.mu.Lock()
	defer e.shard.mu.Unlock()
	if e.shard.db == nil {
		return nil
	}
	err := closeStore(e.shard.Keyspace)
	e.shard.db = nil
	e.shard.failed.CompareAndSwap(nil, &failure{ErrClosed})
	if err != nil {
		return fmt.Errorf("engine: closing the store: %w", err)
	}
	return nil
}

// readCurrent returns the generation CURRENT names; ok is false if there is no CURRENT.
func readCurrent(fs vfs.FS, dir string) (gen uint64, ok bool, err error) {
	path := fs.PathJoin(dir, currentFile)
	text, err := readFile(fs, path)
	if isNotExist(err) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	gen, ok = generationNumber(strings.TrimSuffix(text, "\n"))
	if !ok || text != generationName(gen)+"\n" {
		return 0, false, &CorruptError{File: path, Detail: fmt.Sprintf("holds %q", text), Remedy: remedyReplace}
	}
	if _, err := fs.Stat(fs.PathJoin(dir, generationName(gen))); isNotExist(err) {
		return 0, false, &CorruptError{File: path, Detail: "names " + generationName(gen) + ", which does not exist", Remedy: remedyReplace}
	} else if err != nil {
		return 0, false, fmt.Errorf("engine: looking for %s: %w", generationName(gen), err)
	}
	return gen, true, nil
}

// writeCurrent points CURRENT to a generation.
func writeCurrent(fs vfs.FS, dir string, gen uint64) error {
	return writeFile(fs, dir, currentFile, generationName(gen)+"\n")
}
