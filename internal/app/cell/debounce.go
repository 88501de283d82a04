package cell

import "tercet.dev/tercet/engine"

// DebounceWarning implements cellhttp.Backend.
func (r *Router) DebounceWarning(topic string) string {
	view := r.net.View()
	switch rt := view.Route(topic); {
	case len(rt.Holders()) > 1:
		return "may not be debounced: the topic is in several cells, and a message replaces only one in its own cell"
	case !rt.Holds(view.Self) && view.Level() < engine.DebounceLevel:
		return "may not be debounced: not every cell is known to be at feature level 8; run tercet cluster finalize"
	}
	return ""
}
