package shard

import (
	"time"

	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// CloseIdleSessions closes the client sessions that have been idle for longer than SessionSilenceMax.
func (sh *Shard) CloseIdleSessions() {
	for id, in := range sh.Sessions.ByID { // Invariant I10. Sessions close independently, so map order does not affect the state.
		if sh.Store.Stamp.Cluster-in.LastActive > int64(limits.SessionSilenceMax/time.Millisecond) {
			sh.CloseSession(id)
		}
	}
}

// CloseSession removes a client session and aborts its uploads.
func (sh *Shard) CloseSession(id proto.SessionID) {
	sh.Uploads.EndUploads(func(u *upload.Upload) bool { return u.Session == id })
	delete(sh.Sessions.ByID, id)
	sh.Sessions.Removed = append(sh.Sessions.Removed, id)
}

// Awaited reports whether a request still needs a result: its client session can record one for it and has none yet.
func (sh *Shard) Awaited(id proto.RequestID) bool {
	in := sh.Sessions.ByID[id.Session]
	return in != nil && id.Number >= in.Lowest && in.InWindow(id.Number) && in.Find(id.Number) == nil
}
