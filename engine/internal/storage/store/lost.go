package store

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/pack"
)

// KeepPack hard-links a pack into integrity.LostDir, as GENERATION-PACK. For a missing pack it
// writes a marker there, by which KeepReturnedPacks recognises the file.
func (st *Store) KeepPack(number uint64) error {
	files := st.Config.FS
	dir := files.PathJoin(st.Config.Dir, integrity.LostDir)
	if err := MkdirSync(files, dir); err != nil {
		return err
	}
	name := GenerationName(st.Gen) + "-" + pack.Name(number)
	switch err := (FS{files}).Link(st.Packs.Path(number), files.PathJoin(dir, name)); {
	case isNotExist(err):
		return writeFile(files, dir, name+".missing", "")
	case err != nil && !errors.Is(err, fs.ErrExist):
		return fmt.Errorf("engine: keeping %s: %w", st.Packs.Path(number), err)
	}
	return SyncDir(files, dir)
}

// KeepReturnedPacks moves the packs that were put back after their messages were declared lost into
// integrity.LostDir. No new pack takes the name of such a file, so putting it back overwrites
// nothing. It must run before unlisted packs are deleted.
func (st *Store) KeepReturnedPacks() error {
	files := st.Config.FS
	dir := files.PathJoin(st.Config.Dir, integrity.LostDir)
	names, err := files.List(dir)
	if err != nil && !isNotExist(err) {
		return fmt.Errorf("engine: listing %s: %w", dir, err)
	}
	for _, name := range names {
		kept, _, _ := strings.Cut(name, ".")
		number, ok := pack.Number(strings.TrimPrefix(kept, GenerationName(st.Gen)+"-"))
		if !ok || st.Packs.Listed(number) {
			continue
		}
		st.Packs.Reserve(number)
		to := kept
		for n := 2; slices.Contains(names, to); n++ {
			to = fmt.Sprintf("%s.%d", kept, n)
		}
		to = files.PathJoin(dir, to)
		if err := files.Rename(st.Packs.Path(number), to); isNotExist(err) {
			continue
		} else if err != nil {
			return fmt.Errorf("engine: keeping %s: %w", st.Packs.Path(number), err)
		}
		st.Config.Logger.Warn("a pack came back after its messages were declared lost", "kept_as", to)
		if err := SyncDir(files, dir); err != nil {
			return err
		}
	}
	return nil
}
