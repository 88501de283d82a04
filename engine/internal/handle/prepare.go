package handle

import (
	"tercet.dev/tercet/engine/internal/keyed"
	"tercet.dev/tercet/engine/internal/proto"
)

// expiryUnseenMax is the time, in ms, whose expired messages a receive may have to pass unprepared.
const expiryUnseenMax = 100

// HasLargeIndex calls group.Set.HasLargeIndex.
func (h *Handle) HasLargeIndex(topic []byte) bool { return h.Shard.Groups.HasLargeIndex(topic) }

// Preparation calls keyed.Reserve.
func (h *Handle) Preparation(receive []byte, now int64, reordered bool) proto.Command {
	info, err := proto.Inspect(receive)
	if err != nil {
		return nil
	}
	wanted := proto.Prepare{Topic: string(info.Topic), Group: string(info.Group)}
	if kind, r, _ := proto.OpenCommand(receive); kind == proto.CmdReceive {
		var v proto.ReceiveView
		v.Parse(&r)
		wanted.Deployment, wanted.Keys = string(v.Deployment), uint64(v.Max)
	}
	st := h.Shard.Store
	st.Mu.Lock()
	defer st.Mu.Unlock()
	defer st.RecoverPageFault(nil)
	if st.Err() != nil {
		return nil
	}
	if step := keyed.Reserve(h.Shard.Groups, wanted, reordered || now > st.Stamp.Cluster+expiryUnseenMax); step != nil {
		return step
	}
	return nil
}
