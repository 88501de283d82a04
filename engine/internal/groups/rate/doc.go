// Package rate implements the token buckets that limit the delivery rate of a group and of each message key.
//
// In any interval, a bucket allows at most the burst plus the rate times the interval's length. Times are cluster time in milliseconds, and
// the arithmetic is exact, so rounding errors do not accumulate and all replicas agree. A bucket's state does not depend on its limit:
// a new limit applies at once, as if it had been in force since the bucket's last delivery.
package rate
