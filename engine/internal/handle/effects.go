package handle

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/contract/notify"
	"tercet.dev/tercet/internal/contract/origin"
)

// Messages returns proto.LocalEffects.Messages.
func (*Handle) Messages(fx *proto.Effects) []notify.Message { return proto.LocalOf(fx).Messages }

// KeepAnswers sets proto.LocalEffects.KeepAnswer.
func (*Handle) KeepAnswers(fx *proto.Effects, keep func(origin.Command) func(proto.Result)) {
	proto.LocalOf(fx).KeepAnswer = keep
}
