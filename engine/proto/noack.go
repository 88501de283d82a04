package proto

// NoAckRead decodes a command if it is a StreamReadGroup with NoAck. Otherwise it returns nil,
// without allocating.
func NoAckRead(cmd []byte) *StreamReadGroup {
	// NoAck is the lowest of the flags in the last byte.
	if len(cmd) == 0 || Kind(cmd[0]) != CmdStreamReadGroup || cmd[len(cmd)-1]&1 == 0 {
		return nil
	}
	c, _ := DecodeCommand(cmd)
	read, _ := c.(*StreamReadGroup)
	return read
}
