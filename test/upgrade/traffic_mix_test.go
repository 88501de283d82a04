package upgrade

import "time"

// The templates of the traffic's requests. $message, $lease and $entry are recent message IDs, leases and stream IDs of
// the topic, and $n is a number.
//
// Each duration is either at most shortLife, or much longer than a tail lasts. Once the clock has advanced by shortLife,
// the state therefore stands still while a test reads it. Keys also age between test runs, so their long life is 50 years.
const shortLife = time.Minute

var (
	trafficTopics = []string{"t1", "t2", "t3", "t4", "t5", "t6"}
	trafficGroups = []string{"g", "g", "h"}

	// requestMix lists the frequent kinds several times.
	requestMix = [][]string{
		publishes, publishes, publishes, publishes, receives, receives, settlements, settlements, settlements,
		configurations, removals, streamWrites, streamWrites, streamWrites, keyWrites, keyWrites, transactions,
	}
)

const (
	publishTo   = "POST /api/v3/topic/$topic "
	consumer    = "/api/v3/topic/$topic/consumer/"
	topicPath   = "/v1/topics/$topic"
	groupPath   = topicPath + "/groups/$group"
	deployments = " (||||Vqs-Deployment-Id=(blue|green)) "
)

var publishes = []string{
	publishTo + deployments + "m$n",
	publishTo + deployments + "Vqs-Retention-Seconds=60 m$n",
	publishTo + deployments + "Tercet-Key=(a|b|c) (|Vqs-Retention-Seconds=60) m$n",
	publishTo + "Vqs-Idempotency-Key=(a|b|c|$n) (||Vqs-Delay-Seconds=20) m$n",
	publishTo + "Vqs-Delay-Seconds=(1|20|60|7200|86400|90000) (||Vqs-Retention-Seconds=(60|7200)) m$n",
	publishTo + "Vqs-Experimental-Concurrency-Key=(a|b) m$n",
	publishTo + "Tercet-Debounce-Key=(a|b) Vqs-Delay-Seconds=(20|60|7200) (||Vqs-Retention-Seconds=(60|7200)) m$n",
	publishTo + "Vqs-Hold-Consumer-Group=$group Vqs-Hold-Visibility-Timeout-Seconds=(30|3600) m$n",
	"XADD $topic (|||MAXLEN 12|IDMP producer (1|2|3)|RETENTION 60|DELAY 20) * f $n",
	"XADD $topic * f $n; XADD $topic * f $n; XADD $topic (*|*|$entry) f $n",
}

var receives = []string{
	"POST " + consumer + "$group Vqs-Max-Messages=(1|3|10) Vqs-Visibility-Timeout-Seconds=(30|3600)" + deployments,
	"POST " + consumer + "$group Vqs-Max-Messages=2 (Vqs-Max-Concurrency=2|Vqs-Cursor-Fallback=latest|Tercet-Worker=w)",
	"POST " + consumer + "$group/id/$message Vqs-Visibility-Timeout-Seconds=(30|3600)",
	"XREADGROUP GROUP $group (alice|bob) COUNT (1|4) (|||NOACK|CLAIM 0) STREAMS $topic (>|>|>|0)",
}

var settlements = []string{
	"DELETE " + consumer + "$lease (||Vqs-Experimental-If-Coalesced=1)",
	"PATCH " + consumer + `$lease {"visibilityTimeoutSeconds":(0|30|3600)}`,
	"PATCH " + consumer + `$lease (||Tercet-Reject=1) ` +
		`{"release":true,"visibilityTimeoutSeconds":(0|0|20|7200),"reason":"r$n"}`,
	"PATCH " + consumer + `$lease Vqs-Experimental-Handoff=1 {"visibilityTimeoutSeconds":0}`,
	"PATCH " + consumer + `$lease Tercet-Snooze=1 {"release":true,"visibilityTimeoutSeconds":(0|20|7200)}`,
	"POST " + groupPath + "/messages/$message/(cancel|retry)",
	"(XACK $topic $group $entry $entry|XACKDEL $topic $group (KEEPREF|DELREF|ACKED) IDS 1 $entry)",
	"XNACK $topic $group (SILENT|FAIL|FATAL) IDS 2 $entry $entry (||FORCE)",
}

var configurations = []string{
	"(PUT|PATCH) " + topicPath + ` {("depthMax":(0|8|30)|"dropAcknowledged":(true|false)|"messageBytesMax":(0|100))}`,
	"PATCH " + topicPath + ` {("retentionDefaultSeconds":(60|7200|86400)|"retentionMaxSeconds":(7200|604800))}`,
	"PUT " + groupPath + ` {"settings":{"maxDeliveries":(1|2),"park":(true|true|false)` +
		`(|,"parkedRetentionSeconds":7200)}}`,
	"PUT " + groupPath + ` {"settings":` +
		`{("ordered":true|"fair":true,"keyConcurrency":2|"maxConcurrency":3|"pendingSeconds":30)}}`,
	"PATCH " + groupPath + ` {("maxDeliveries":(0|1|3)|"park":(true|false|null)|"initialDelaySeconds":(0|20)|"deadLetterTopic":"notices")}`,
	"PATCH " + groupPath + ` {("rate":"2/m"|"keyRate":"1/m"|"deploymentId":"blue"|"excludeDeployments":["green"])}`,
	"POST " + groupPath + `/seek {"at":("beginning"|"end"|"message","id":"$message")}`,
	"POST " + groupPath + `/parked/(redrive|redrive|drop) {"all":true}`,
	"PATCH " + topicPath + `/messages/$message {"delaySeconds":(0|20|7200)}`,
	`POST /v1/subscriptions {"topic":"$topic","consumerGroup":"(h|hook)","url":"https://app.invalid/hook","paused":true` +
		`(|,"maxDeliveries":2|,"park":true)(|,"deploymentId":"(blue|green)")(||,"ordered":true)}`,
}

var removals = []string{
	"DELETE " + topicPath + "/messages/$message",
	"(POST " + topicPath + "/purge|DELETE " + groupPath + "|DELETE " + topicPath + "|(DEL|EXISTS) $topic)",
	"XDEL $topic $entry",
	"XDELEX $topic (KEEPREF|DELREF|ACKED) IDS 2 $entry $entry",
	"XTRIM $topic (MAXLEN (|~) (3|10)|MINID $entry) (||DELREF|ACKED)",
}

var streamWrites = []string{
	"XGROUP CREATE $topic $group 0 MKSTREAM",
	"XGROUP (SETID $topic $group (0|$entry)|(CREATECONSUMER|DELCONSUMER) $topic $group (alice|bob)|DESTROY $topic h)",
	"XREADGROUP GROUP $group (alice|bob) COUNT 3 STREAMS $topic >",
	"XCLAIM $topic $group (alice|bob) 0 $entry $entry (||JUSTID|FORCE|RETRYCOUNT 5)",
	"XAUTOCLAIM $topic $group (alice|bob) (0|20000) 0 COUNT 3 (|JUSTID)",
	"XSETID $topic $entry",
	"TERCET SETGROUP $topic $group (PENDING 30|MAXDELIVERIES 2 PARK yes)",
	"(COPY $topic copy REPLACE|RENAME copy renamed|EXPIRE (copy|renamed) 60|RENAMENX renamed $topic)",
}

var keyWrites = []string{
	"SET (a|b|c) ($n|$n|$large) (||NX|XX|GET|EX 60|EX 1600000000|KEEPTTL|IFEQ 1)",
	"SET a $n; SET b $n; SET a $n",
	"(GETDEL|DEL|PERSIST|INCR) (a|b|c)",
	"(RENAME|RENAMENX|COPY) (a|b|list|hash) (b|c)",
	"EXPIRE (a|b|list|hash|set|zset) (0|60|1600000000) (||NX|GT|LT)",
	"(APPEND a $n|SETRANGE b 5 $n|SETBIT bits $n 1|PFADD distinct $n|MSET a 1 c 2|DELEX a IFNE 1)",
	"(RPUSH (list|jobs:list) $n ($n|$large)|LPOP (list|jobs:list)|LMOVE list jobs:list LEFT RIGHT|LTRIM list 0 5)",
	"RPUSH jobs:list $n; BLPOP jobs:list 1",
	"(HSET hash (f|g|$n) $n|HINCRBY hash f 2|HDEL hash g|HEXPIRE hash 60 FIELDS 1 (f|g))",
	"(SADD set $n $n|SPOP set|ZADD zset $n.1 m$n|ZINCRBY zset 0.1 m|ZPOPMIN zset|ZREMRANGEBYSCORE zset 0 $n)",
	"SELECT 9; (SET a $n|XADD stream * f $n|RPUSH list $n|MOVE a 0|FLUSHDB); SELECT 0",
}

var transactions = []string{
	"MULTI; XADD $topic * f $n; (SET a $n|XACK $topic $group $entry|XLEN $topic|PUBLISH channel $n); GET a; EXEC",
	"MULTI; XREADGROUP GROUP $group alice COUNT 2 (|NOACK) STREAMS $topic >; " +
		"XPENDING $topic $group; XDEL $topic $entry; EXEC",
	"WATCH (a|missing|$topic); (SET a $n|DEL b|XGROUP CREATECONSUMER $topic $group c$n); MULTI; SET c $n; EXEC",
	"EVAL redis.call('XADD',KEYS[1],'*','f','lua')return(redis.call('INCR',KEYS[2])) 2 $topic counter",
	"EVAL redis.call('PUBLISH','channel','lua')return(redis.call('RPUSH',KEYS[1],redis.call('DBSIZE'))) 1 list",
	"EVAL return(redis.call('XREADGROUP','GROUP',ARGV[1],'lua','COUNT',2,'STREAMS',KEYS[1],'>')) 1 $topic $group",
	"MULTI; INCR counter; EVAL return(redis.call('XTRIM',KEYS[1],'MAXLEN',20)) 1 $topic; EXEC",
}
