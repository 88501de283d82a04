package apply

import (
	"testing"

	"tercet.dev/tercet/engine/proto"
)

func TestEveryKindHasAnApplier(t *testing.T) {
	for k := range proto.Kinds {
		if decodes, applies := proto.Kinds[k].Decode != nil, Appliers[k] != nil; decodes != applies {
			t.Errorf("kind %d: decoder %t, applier %t", k, decodes, applies)
		}
	}
}
