package server

import (
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// addDebounceHeaders validates the debounce key and the maximum wait, and appends them to the headers, where the engine reads them.
func (p *messageHead) addDebounceHeaders() *errs.Error {
	switch {
	case p.debounceKey == "" && p.maxWait == 0:
		return nil
	case p.debounceKey == "":
		return errs.New(errs.InvalidHeader, "%s needs %s", wire.HeaderDebounceMaxWait, wire.HeaderDebounceKey)
	case p.delay == 0:
		return errs.New(errs.InvalidHeader, "%s needs a delay: set %s to 1 or more", wire.HeaderDebounceKey, wire.HeaderDelay)
	case p.maxWait > 0 && p.maxWait < p.delay:
		return errs.New(errs.InvalidHeader, "%s is shorter than the delay of %d seconds", wire.HeaderDebounceMaxWait, p.delay)
	}
	e := p.addHeader(proto.HeaderDebounceKey, p.debounceKey)
	if e == nil && p.maxWait > 0 {
		e = p.addHeader(proto.HeaderDebounceMaxWait, strconv.FormatInt(p.maxWait, 10))
	}
	return e
}

func debounced(m proto.NewMessage) bool {
	return m.Delay > 0 && proto.HasDebounce(m.Headers)
}

// checkDebounce removes a debounce key that can have no effect here, with a warning.
func (x *exchange) checkDebounce(m *proto.NewMessage) *errs.Error {
	if !debounced(*m) {
		return nil
	}
	switch e := x.NeedCluster(wire.HeaderDebounceKey); {
	case x.regional.deferring():
		x.warnOfDebounce("not debounced: a message that is deferred in another region replaces nothing")
	case e != nil && e.Code == errs.Unsupported:
		x.warnOfDebounce("not debounced: " + e.Text())
	default:
		return e
	}
	m.Headers = proto.WithoutDebounce(m.Headers)
	return nil
}

// warnOfCells warns if a stored message may have missed the one that it replaces. Only after the publish is the route known to be current.
func (x *exchange) warnOfCells(messages ...proto.NewMessage) {
	if !slices.ContainsFunc(messages, debounced) {
		return
	}
	if x.Cells != nil {
		x.warnOfDebounce(x.Cells.DebounceWarning(x.Topic))
	}
}

// warnOfDebounce adds a warning, if any, to the response. It also logs each text once, because SDKs do not show response headers.
func (x *exchange) warnOfDebounce(warning string) {
	if warning == "" {
		return
	}
	x.warn(warning)
	if _, logged := x.s.debounceWarnings.LoadOrStore(warning, true); !logged {
		x.Log.Warn(warning, "topic", x.Topic)
	}
}
