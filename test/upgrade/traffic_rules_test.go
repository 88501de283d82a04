package upgrade

import (
	"maps"
	"slices"
)

const (
	receiveOne   = "POST " + consumer + "g Vqs-Visibility-Timeout-Seconds=3600"
	receiveShort = "POST " + consumer + "g Vqs-Visibility-Timeout-Seconds=30"
	failLease    = "PATCH " + consumer + `$lease {"release":true,"visibilityTimeoutSeconds":0}`
	addFive      = "XADD $topic 1-1 f v; XADD $topic 2-1 f v; XADD $topic 3-1 f v; XADD $topic 4-1 f v; XADD $topic 5-1 f v"
	readAll      = "XGROUP CREATE $topic g 0; XREADGROUP GROUP g alice STREAMS $topic >"
	waitShort    = `POST /v1/clock/advance {"seconds":61,"waitSeconds":0}`
)

// changedRules are sequences whose outcome differs between feature levels, and which random requests rarely form. Each has
// a topic of its own.
var changedRules = map[string][]string{
	"coalesced": {
		publishTo + "Vqs-Experimental-Concurrency-Key=k holder", receiveOne,
		publishTo + "Vqs-Experimental-Concurrency-Key=k covered", receiveOne,
		"DELETE " + consumer + "$lease Vqs-Experimental-If-Coalesced=1",
	},
	"dropped": {
		"PUT " + groupPath + ` {"settings":{"maxDeliveries":1,"park":true}}`, publishTo + "m", receiveOne, failLease,
		"POST " + groupPath + `/parked/drop {"all":true}`,
	},
	"redriven": {
		"PUT " + groupPath + ` {"settings":{"maxDeliveries":1,"park":true}}`, publishTo + "Vqs-Retention-Seconds=60 m",
		receiveOne, failLease, "POST " + groupPath + `/parked/redrive {"all":true}`, waitShort, receiveOne,
	},
	"exhausted": {
		"PUT " + groupPath + ` {"settings":{"maxDeliveries":1}}`, publishTo + "m", receiveOne, failLease, receiveOne,
		"PUT " + topicPath + `/groups/late {"start":{"at":"end"}}`,
	},
	"full": { // an expired message lies behind a live one
		"PUT " + topicPath + ` {"depthMax":2}`, publishTo + "live", publishTo + "Vqs-Retention-Seconds=60 expires",
		publishTo + "refused", waitShort, publishTo + "m",
	},
	"outlived": {
		"PUT " + topicPath + ` {"retentionDefaultSeconds":60,"retentionMaxSeconds":604800}`, "XADD $topic DELAY 7200 * f v",
		publishTo + "Vqs-Delay-Seconds=7200 m", publishTo + "Vqs-Delay-Seconds=60 m",
	},
	"limited": {
		"PUT " + groupPath + ` {"settings":{"maxConcurrency":1}}`, publishTo + "m",
		publishTo + "Vqs-Retention-Seconds=60 m", receiveOne, receiveOne,
	},
	"trimmed": {
		addFive, readAll, "XACK $topic g 2-1 4-1 5-1", "XTRIM $topic MAXLEN 3 ACKED",
		"XDELEX $topic ACKED IDS 1 2-1",
	},
	"nacked": {
		addFive, readAll, "XNACK $topic g FAIL IDS 2 4-1 2-1", "XREADGROUP GROUP g bob COUNT 1 NOACK STREAMS $topic >",
		"XREADGROUP GROUP g bob COUNT 2 CLAIM 0 STREAMS $topic >", "XNACK $topic g FATAL IDS 1 5-1",
	},
	"unread": { // a default retention, in a group without settings
		"PUT " + topicPath + ` {"retentionDefaultSeconds":60,"retentionMaxSeconds":604800}`, "PUT " + groupPath + " {}", publishTo + "m",
		publishTo + "Vqs-Delay-Seconds=20 m", waitShort, "POST " + groupPath + `/parked/redrive {"all":true}`, receiveOne,
	},
	"groupless": {publishTo + "Vqs-Retention-Seconds=60 m", waitShort, publishTo + "m", "SET $topic v"},
	"cancelled": {
		publishTo + "m", receiveOne, "POST " + groupPath + "/messages/$message/cancel",
		"PATCH " + consumer + `$lease {"visibilityTimeoutSeconds":30}`, failLease, receiveOne,
	},
	"alone":    {publishTo + "m", receiveShort, waitShort, receiveShort, waitShort, receiveOne, failLease, receiveOne},
	"notified": {"MULTI; XADD $topic * f v; PUBLISH channel m; EXEC"},
	"repeated": {"XADD $topic IDMP p 1 * f v", "XDEL $topic $entry", "XADD $topic IDMP p 1 * f v"},
	"watched": {
		"WATCH $topic; SET $topic v; DEL $topic; MULTI; SET $topic-after v; EXEC",
		addFive, "WATCH $topic; XGROUP CREATE $topic g 0; MULTI; SET $topic-after w; EXEC",
	},
	"expiring": {
		"SET $topic v EXAT 4000000000", "EXPIREAT $topic 4000000000 GT", "EXPIREAT $topic 4000000000 LT",
		"BLPOP $topic 0.01",
	},
}

// meetChangedRules sends each of changedRules to a new topic.
func (c *traffic) meetChangedRules(suffix string) {
	for _, name := range slices.Sorted(maps.Keys(changedRules)) {
		c.topic, c.group = name+"-"+suffix, "g"
		for _, template := range changedRules[name] {
			c.send(c.expand(template))
		}
	}
}
