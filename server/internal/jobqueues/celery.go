package jobqueues

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
)

const (
	celeryBindings  = "_kombu.binding."
	celerySeparator = "\x06\x16"
	// celeryPriorityMax is the highest number that a message's priority can have, whatever the steps.
	celeryPriorityMax = 9
	// celeryVisibilityTimeout is the default time after which a task that a worker still holds is delivered again.
	celeryVisibilityTimeout = time.Hour
)

// Celery's root is the set of an exchange's bindings, after the global key prefix. A queue is one list for each priority.
var celery = framework{name: "celery", defaults: []string{celeryBindings + "celery"}, read: readCelery, sources: celerySources,
	unrecorded: "Celery does not record which of a queue's tasks are running or have failed",
	rootOfKey: func(key string, kind proto.KeyType) (string, bool) {
		return key, kind == proto.KeySet && strings.Contains(key, celeryBindings)
	},
	rootOfQueue: func(name string) (string, bool) { return celeryBindings + name, true },
}

type celeryMessage struct {
	Headers    struct{ ETA string }
	Properties struct {
		DeliveryTag string `json:"delivery_tag"`
	}
}

// readCelery leaves out running and failed jobs. A worker forgets a job's message before it runs it, unless it acknowledges late, and
// failures go to the result backend.
func readCelery(k *keys, root string) (queues []queue) {
	prefix, exchange, _ := strings.Cut(root, celeryBindings)
	if exchange == "" || exchange == "celeryev" || strings.HasSuffix(exchange, ".pidbox") { // replies, events and remote control
		return nil
	}
	bindings, _ := k.members(root)
	for _, binding := range bindings {
		name, separator, ok := parseCeleryBinding(binding, exchange)
		if !ok {
			continue
		}
		q := queue{name: prefix + name, waiting: new(int64(0))}
		for _, list := range celeryLists(q.name, separator) {
			length := k.count("llen", list)
			q.waiting = sum(q.waiting, length)
			if !positive(length) {
				continue
			}
			var m celeryMessage
			switch next, ok := k.text("lindex", list, "-1"); {
			case !ok:
				q.note(job{})
			case json.Unmarshal([]byte(next), &m) == nil && m.Properties.DeliveryTag != "":
				q.note(undatedJob(next))
				q.note(job{since: k.listSince(list, *length)})
			default: // another program's list
				q.waiting = nil
			}
		}
		etas := celeryDelayed(k, prefix)
		q.delayed, q.dueAfterTimeout = etas.delayed.of(name), etas.afterTimeout[name]
		queues = append(queues, q)
	}
	return queues
}

// celeryLists returns the keys of a queue, one for each priority.
func celeryLists(key, separator string) []string {
	lists := []string{key}
	for priority := 1; priority <= celeryPriorityMax; priority++ {
		lists = append(lists, key+separator+strconv.Itoa(priority))
	}
	return lists
}

// parseCeleryBinding splits a routing key, a pattern and a queue. They are joined by the same separator as a queue and its priority.
func parseCeleryBinding(binding, exchange string) (name, separator string, ok bool) {
	// The binding that Celery makes by itself has the exchange's name twice and no pattern, which reveals any separator.
	between := strings.TrimSuffix(strings.TrimPrefix(binding, exchange), exchange)
	if half := between[:len(between)/2]; half != "" && binding == exchange+half+half+exchange {
		return exchange, half, true
	}
	for _, separator := range []string{celerySeparator, ":"} {
		if parts := strings.Split(binding, separator); len(parts) == 3 && parts[2] != "" {
			return parts[2], separator, true
		}
	}
	return "", "", false
}

// celeryETAs counts the tasks that workers hold until their ETA, and those of them that are due after celeryVisibilityTimeout.
type celeryETAs struct{ delayed, afterTimeout byQueue }

func celeryDelayed(k *keys, prefix string) celeryETAs {
	delayed, cached := k.celeryDelayed[prefix]
	if !cached {
		if k.celeryDelayed == nil {
			k.celeryDelayed = map[string]celeryETAs{}
		}
		delayed = readCeleryDelayed(k, prefix)
		k.celeryDelayed[prefix] = delayed
	}
	return delayed
}

// readCeleryDelayed leaves the delayed tasks unknown if one was routed through an exchange, or if there is no hash of unacknowledged
// messages, which can be configured with another name.
func readCeleryDelayed(k *keys, prefix string) celeryETAs {
	etas, held := celeryETAs{byQueue{}, byQueue{}}, false
	if !k.eachInHash(prefix+"unacked", func(value []byte) bool {
		var (
			m              celeryMessage
			exchange, name string
		)
		held = json.Unmarshal(value, &[]any{&m, &exchange, &name}) == nil && m.Properties.DeliveryTag != ""
		if !held || m.Headers.ETA == "" {
			return held
		}
		eta, err := time.Parse(time.RFC3339Nano, m.Headers.ETA)
		if eta.After(k.now) {
			etas.delayed[name]++
		}
		if eta.Sub(k.now) > celeryVisibilityTimeout && exchange == "" {
			etas.afterTimeout[name]++
		}
		return err == nil && exchange == ""
	}) || !held {
		etas.delayed = nil
	}
	return etas
}
