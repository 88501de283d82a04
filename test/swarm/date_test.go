package swarm

import "time"

// wrongDate restarts nodes with a wrong clock until the next heal, and lets one of them lead. Only one clock is fast: a majority's
// would move the date, as it should.
func (w *world) wrongDate(x args) {
	w.heal(nil)
	victims, offset := w.victims(x), time.Duration(x.int("hours"))*time.Hour
	if x.has("slow") {
		offset = -offset
	} else {
		victims = victims[:1]
	}
	for _, n := range victims {
		w.stop(n, false)
		n.ClockOffset = offset
		w.undo = append(w.undo, func() {
			w.stop(n, false)
			n.ClockOffset = 0
		})
	}
	for _, n := range victims {
		w.start(n)
	}
	w.must(w.cell(x), "cluster transfer "+victims[0].ID)
	w.checkDate()
	if x.has("reset") {
		w.cli(w.cell(x), "cluster reset-date")
	}
}

// checkDate checks that the date is within the scenario's time and its advances. A dry run shows it without changing anything.
func (w *world) checkDate() {
	if w.isGateway() {
		return
	}
	var schedule struct{ CreatedAt time.Time }
	answer := w.call(w.reachable(0).client, "PUT /v1/schedules/date?dryRun=true", object{"topic": "date", "cron": "@daily"})
	if !w.checks.applies("date", decode(answer, &schedule)) {
		return
	}
	if passed := schedule.CreatedAt.Sub(w.clock.origin); passed < -time.Minute || passed > w.clock.atMost(instant{})+time.Minute {
		w.report("date", "", "the date is %v after the start, and at most %v have passed", passed, w.clock.atMost(instant{}))
	}
}
