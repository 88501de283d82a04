package proto

import (
	"testing"

	"tercet.dev/tercet/engine/proto/trait"
)

// A trait about a topic or group would silently have no effect on a command that does not name one.
func TestCommandsNameWhatTheirTraitsConcern(t *testing.T) {
	const needsUse = trait.Waits | trait.Delivers | trait.CreatesTopic | trait.CreatesGroup | trait.CreatesConsumer |
		trait.CountsExpired | trait.FinishesCleanup | trait.ChangesAnyGroup
	for k := range Kinds {
		if !Kind(k).Is(needsUse) {
			continue
		}
		r := NewReader(nil)
		if _, ok := UseOf(Kinds[k].Decode(&r)); !ok {
			t.Errorf("kind %d has no method use", k)
		}
	}
}
