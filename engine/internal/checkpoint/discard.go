package checkpoint

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/internal/storage/pack"
)

// makeRoom deletes packs of the open store if the snapshot fits only without them, and other nodes
// hold the state. Packs that the snapshot does not need go first, then those with the most garbage,
// whose live payloads are fetched again.
func (g *gathering) makeRoom() error {
	own := g.donors[0]
	if g.need <= g.sources.Room() || g.sources.Redundant == nil {
		return nil
	}
	live := func(f pack.File) int64 {
		if l := own.links[f.Number]; l != nil {
			return l.live
		}
		return 0
	}
	var gain int64
	own.st.Mu.RLock()
	packs := slices.DeleteFunc(own.st.Packs.Durable(), func(f pack.File) bool {
		garbage := int64(f.DiskBytes) - live(f)
		if garbage < int64(f.DiskBytes/8) || !own.st.Packs.Discardable(f.Number) {
			return true
		}
		gain += garbage
		return false
	})
	own.st.Mu.RUnlock()
	if g.need > g.sources.Room()+gain {
		return nil
	}
	log := own.st.Config.Logger
	err := g.sources.Redundant(func() error {
		_, err := g.sender.ask(nil, 0, 0)
		return err
	})
	if err != nil {
		log.Warn("keeping outdated packs, although the snapshot needs their space", "reason", err)
		return nil
	}
	slices.SortStableFunc(packs, func(a, b pack.File) int { return cmp.Compare(live(a), live(b)) })
	for _, f := range packs {
		l := own.links[f.Number]
		if l != nil && g.need+g.need/8 <= g.sources.Room() { // need is an estimate
			break
		}
		if l != nil && l.present > 0 {
			if err := own.st.Config.FS.Remove(g.v.Store.Packs.Path(l.Number)); err != nil {
				return err
			}
			l.present, g.need = 0, g.need+l.live
		}
		if err := own.st.Packs.Discard(f.Number); err != nil {
			return err
		}
		log.Info("deleted an outdated pack to make room for a snapshot", "file", own.st.Packs.Path(f.Number), "live_bytes", live(f))
	}
	return nil
}
