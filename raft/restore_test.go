package raft

import (
	"errors"
	"io"
	"path/filepath"
	"testing"
)

func restoreBackup(b *Backup, dir string) (clusterID string, err error) {
	return Restore(RestoreOptions{Dir: dir, Name: "n1", Index: b.Index, Term: b.Term, Copy: func(create func(string) (io.WriteCloser, error)) error {
		for _, f := range b.Files {
			from, err := b.Open(f.Name)
			if err != nil {
				return err
			}
			to, err := create(f.Name)
			if err != nil {
				return err
			}
			_, err = io.Copy(to, from)
			if err := errors.Join(err, from.Close(), to.Close()); err != nil {
				return err
			}
		}
		return nil
	}})
}

func TestRestoreKeepsTheIntendedZones(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	b, err := c.node(c.leader()).Backup(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "restored")
	_, err = restoreBackup(b, dir)
	if err := errors.Join(err, b.Close()); err != nil {
		t.Fatal(err)
	}
	for _, name := range founders {
		c.stop(name)
	}
	c.dirs["n1"] = dir
	c.start("n1")
	c.leader()
	c.refusesAll("n1", 1)
	c.setZones(c.node("n1"), 1)
	c.allZones(c.node("n1"), 1)
}
