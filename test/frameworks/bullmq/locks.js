// A job whose reply was lost returns when its lock expires. The defaults are 30 s each.
// The tests of the recipes silence a follower, so their locks must outlast the zone timeout, as the defaults do.
export const locks = process.env.VALKEY_CA ? { lockDuration: 8000, stalledInterval: 4000 } : { lockDuration: 3000, stalledInterval: 1000 };
