package swarm

import "slices"

// blockLog stops reading nodes' logs until the next heal. A follower's restart then gives them something to log.
func (w *world) blockLog(x args) {
	if !w.blocksLogs {
		return
	}
	w.heal(nil)
	c := w.cells[0]
	for _, n := range w.victims(x) {
		c.logPipes[n.ID].Block()
		w.undo = append(w.undo, c.logPipes[n.ID].Resume)
	}
	leader := slices.Index(c.nodes, w.victims(args{"node": "leader"})[0])
	follower := c.nodes[(leader+1)%len(c.nodes)]
	w.stop(follower, false)
	w.start(follower)
	w.expectService(c, "beside-a-blocked-log", healTime)
}
