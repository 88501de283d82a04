package proto

import "tercet.dev/tercet/engine/proto/notify"

// CmdNotify is the kind of Notify. It equals notify.Kind.
const CmdNotify Kind = 124

// Notify is a PUBLISH in a script or transaction. It changes no state, and only appears in the entry's Effects.
type Notify struct{ notify.Message }

// Kind implements Command.
func (*Notify) Kind() Kind { return CmdNotify }

func decodeNotify(r *Reader) Command { return &Notify{notify.Read(&r.Reader)} }
