package upgrade

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/test/harness"
)

// A loadedBackup is what a release restored from its own backup in loadedFile.
type loadedBackup struct {
	// Index and Hash describe the restored store.
	Index uint64
	Hash  string
	// Numbers is how many messages the topic "numbers" has. They count from 0.
	Numbers int
}

// backupCommandsMin is the least that the log tail of each such backup holds.
const backupCommandsMin = 100

// TestReleasedBackupUnderLoadRestores restores a backup whose checkpoint is consistent only with the log entries after it.
func TestReleasedBackupUnderLoadRestores(t *testing.T) {
	t.Parallel()
	forEachRelease(t, releases[1:], func(t *testing.T, r release) { // the first has no backups
		dest := t.TempDir()
		want := unpack[loadedBackup](t, r.file(loadedFile), dest)
		expectLogTail(t, dest)
		if got := restoreLoaded(t, harness.Binary(t), dest); got != want {
			t.Errorf("restored %+v, and the release %+v", got, want)
		}
	})
}

// TestWriteBackupUnderLoad is the generator of loadedFile.
func TestWriteBackupUnderLoad(t *testing.T) {
	needsWrite(t)
	forEachRelease(t, releases[1:], func(t *testing.T, r release) {
		n, dest := harness.Start(t, options(1, harness.BinaryOfRelease(t, r.version))).Nodes[0], t.TempDir()
		var done atomic.Bool
		var numbers atomic.Int64
		var warm, running sync.WaitGroup
		load := func(step func()) {
			warm.Add(1)
			running.Go(func() {
				step()
				for warm.Done(); !done.Load() && !t.Failed(); {
					step()
				}
			})
		}
		for seed := range uint64(200) {
			w := newTraffic(t, n, seed)
			load(func() { w.run(10) })
		}
		counter := newTraffic(t, n, 0)
		load(func() {
			counter.send("POST /api/v3/topic/numbers " + strconv.FormatInt(numbers.Load(), 10))
			numbers.Add(1)
		})
		stop := func() {
			done.Store(true)
			running.Wait()
		}
		defer stop()
		warm.Wait()
		acknowledged := int(numbers.Load())
		runBackup(t, n.Binary, "create", "--allow-plaintext", dest, "--server", n.URL())
		stop()
		n.Kill()

		expectLogTail(t, dest)
		restored := restoreLoaded(t, n.Binary, dest)
		if restored.Numbers < acknowledged {
			t.Errorf("restored %d of %d acknowledged messages", restored.Numbers, acknowledged)
		}
		if !t.Failed() {
			pack(t, r.file(loadedFile), dest, restored)
		}
	})
}

// restoreLoaded restores a backup with a binary, and starts it on the result.
func restoreLoaded(t *testing.T, binary, dest string) (restored loadedBackup) {
	n := harness.New(t, options(1, binary)).Nodes[0]
	runBackup(t, binary, "restore", "--live", dest, "--data", n.Data)
	e := openStore(t, n.Data)
	restored.Index, restored.Hash = stateHash(e)
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}
	n.StartWith()
	n.WaitReady()
	numbers := connect(t, n).consume("numbers", "g", nil)
	for i, body := range numbers {
		if body != strconv.Itoa(i) {
			t.Fatalf("the numbers are %q", numbers)
		}
	}
	restored.Numbers = len(numbers)
	return restored
}

// expectLogTail fails the test unless the only backup in a directory has enough commands after its checkpoint.
func expectLogTail(t *testing.T, dest string) {
	read := func(pattern ...string) []byte {
		files, _ := filepath.Glob(filepath.Join(dest, filepath.Join(pattern...)))
		if len(files) != 1 {
			t.Fatalf("%q matches %q", pattern, files)
		}
		data, err := os.ReadFile(files[0])
		if err != nil {
			t.Fatal(err)
		}
		return data
	}
	type file struct {
		Name   string
		Chunks []string
	}
	var tail bytes.Buffer
	for _, f := range decode[struct{ Manifest struct{ Files []file } }](t, read("backups", "*.json")).Manifest.Files {
		if f.Name == "LOG-TAIL" {
			for _, chunk := range f.Chunks {
				tail.Write(read("chunks", chunk))
			}
		}
	}
	var log []hraft.Log
	for {
		var header struct {
			Index, Term uint64
			Type        hraft.LogType
			Size        uint32
		}
		if err := binary.Read(&tail, binary.LittleEndian, &header); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		log = append(log, hraft.Log{Index: header.Index, Type: header.Type, Data: tail.Next(int(header.Size))})
	}
	commands := len(commandsIn(t, log))
	t.Logf("the log tail has %d commands in %d entries", commands, len(log))
	if commands < backupCommandsMin {
		t.Errorf("want at least %d commands", backupCommandsMin)
	}
}
