package engine

import (
	"slices"

	"tercet.dev/tercet/engine/internal/proto"
)

// finishKeys sets each key's name from the headers of its loaded message, then drops the messages from the answer.
func finishKeys(a *proto.Answer) {
	for i := range a.Keys {
		a.Keys[i].Key = proto.MessageKey(a.Messages[i].Headers)
	}
	a.Keys, a.Messages = slices.DeleteFunc(a.Keys, func(k proto.GroupKey) bool { return k.Key == "" }), nil
}
