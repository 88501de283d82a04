package jobqueues

import (
	"fmt"
	"testing"
)

func TestWhatDoctorNeeds(t *testing.T) {
	const (
		bullWorker = bullMQQueue + "\nset bull:mail:stalled-check 1\n"
		rqQueue    = "sadd rq:queues rq:queue:a\nrpush rq:queue:a 1\nsadd rq:workers:a rq:worker:w\n"
		asynqQueue = "sadd asynq:queues a\nlpush asynq:{a}:pending 1\n"
		// Each is an obstacle, the recent failures, and the tasks that are due after the timeout.
		none, noWorker, limited = " 0 0", "no-worker 0 0", "rate-limit 0 0"
	)
	eta := func(time string) string {
		return fmt.Sprintf("\nhset unacked %s [{\"headers\":{\"eta\":\"2027-01-15T%[1]sZ\"},\"properties\":{\"delivery_tag\":\"a\"}},\"\",\"celery\"]", time)
	}
	r := newRig(t)
	for script, want := range map[string]string{
		bullMQQueue: noWorker,
		bullMQQueue + "\nlpush bull:mail:active 2":                         noWorker,
		bullMQQueue + "\nlpush bull:mail:active 2\nset bull:mail:2:lock t": none,
		bullMQQueue + "\nhset bull:mail:meta paused 1":                     none,
		bullWorker:                             none,
		bullWorker + "set bull:mail:limiter 1": limited,
		bullWorker + "set bull:mail:limiter 4\nhset bull:mail:meta max 5":                                                                                      none,
		bullWorker + "set bull:mail:limiter 5\nhset bull:mail:meta max 5":                                                                                      limited,
		bullWorker + "lpush bull:mail:active 2\nhset bull:mail:meta concurrency 2":                                                                             none,
		bullWorker + "lpush bull:mail:active 2\nhset bull:mail:meta concurrency 1":                                                                             "concurrency-limit 0 0",
		bullWorker + "zadd bull:mail:failed 1799999000000 2 1799999200000 3":                                                                                   " 1 0",
		sidekiqQueue + "\nsadd processes p gone\nhset p info {\"queues\":[\"other\"]}":                                                                         noWorker,
		sidekiqQueue + "\nsadd processes p\nhset p info {\"queues\":[\"a\",\"default\"]}":                                                                      none,
		"sadd queues a\n" + `zadd dead 1 {"jid":"a","queue":"a","failed_at":1799999000000} 2 {"jid":"b","queue":"a","failed_at":1,"retried_at":1799999200000}`: " 1 0",
		rqQueue:                              noWorker,
		rqQueue + "hset rq:worker:w birth 1": none,
		rqQueue + "zadd rq:failed:a 1800000101 old 1800000500 new 1800001000 last\nhset rq:job:last ended_at 2027-01-15T07:59:00Z": "no-worker 2 0",
		asynqQueue + "zadd asynq:servers 1799999990 gone":                                                                          noWorker,
		asynqQueue + "zadd asynq:servers 1800000005 s\nzadd asynq:{a}:archived 1799999000 2 1799999200 3":                          " 1 0",
		resqueQueue + "\nsadd resque:workers host:1:other":                                                                         noWorker,
		resqueQueue + "\nsadd resque:workers host:1:m*":                                                                            none,
		celeryQueue + eta("08:59:00") + eta("09:01:00"):                                                                            " 0 1",
	} {
		r.script("flushdb")
		r.script(script)
		r.lines(noon)
		queues := r.count(noon).queues
		if len(queues) != 1 || fmt.Sprint(queues[0].Obstacle, " ", queues[0].FailedRecently, queues[0].DueAfterTimeout) != want {
			t.Errorf("got %+v, want %q after %s", queues, want, script)
		}
	}
}
