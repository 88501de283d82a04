package route

import "tercet.dev/tercet/engine/proto"

// Command is an encoded management command that some holder may not have applied yet. Only a route
// without a desired state has any.
type Command struct {
	Number uint64 `json:"number"`
	Bytes  []byte `json:"bytes"`
	// After is set for a GroupSet that starts at the end. In the cells that it lists, the group starts after that stream ID.
	After map[Cell]proto.StreamID `json:"after,omitempty"`
}

// For returns the encoded command that a cell applies.
func (c *Command) For(cell Cell) []byte {
	if id, listed := c.After[cell]; listed {
		command, _ := proto.DecodeCommand(c.Bytes) // the cell reports a malformed command
		if set, ok := command.(*proto.GroupSet); ok {
			set.Start = proto.Start{Kind: proto.StartID, ID: id}
			return set.AppendTo(nil)
		}
	}
	return c.Bytes
}
