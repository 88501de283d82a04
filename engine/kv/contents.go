package kv

// This file is what the commands for keys of any type need to know about contents.

// copy gives the contents of from, which is neither missing nor a stream, to the cleared object to. The caller saves it.
func (k *Keyspace) copy(from, to *object) {
	to.kind = from.kind
	var all batch
	switch {
	case from.id == 0:
		to.body = from.body
	case from.kind == KindString && from.extended:
		chunks := k.readChunks(k.stringBlob(from))
		k.ownID(&to.header)
		to.extended, to.body = true, from.body
		k.writeChunks(k.stringBlob(to), chunks)
	case from.kind == KindString:
		k.setString(to, k.stringOf(from))
	case from.kind == KindList:
		k.listOf(from).copyTo(to)
	case from.extended && from.kind == KindHash:
		k.hashOf(from).copyTo(to)
	default:
		source, t := k.treeOf(from), tree{k: k, o: to}
		if from.kind == KindZSet {
			k.spend(source.count * writeWork)
		}
		source.collect(&all, 0, source.count)
		t.page(all)
		if from.kind == KindZSet {
			(&zset{t}).indexAll(all)
		}
		to.body = t.appendTo(nil)
	}
}

// treeOf returns the tree of a set, a sorted set or a hash that is not extended. It is paged if the object has an ID.
func (k *Keyspace) treeOf(o *object) tree {
	t := tree{k: k, o: o, paged: o.id != 0}
	k.decodeTrees(o, &t)
	return t
}

// memoryUsage estimates the stored bytes of a key that is not a stream, from a sample of its elements.
func (k *Keyspace) memoryUsage(o *object) int {
	size := len(o.row) + 16 + len(o.body)
	var t tree
	switch {
	case o.id == 0:
		return size
	case o.kind == KindString:
		return size + stringLen(o)
	case o.extended && o.kind != KindZSet:
		return size + k.extendedUsage(o)
	case o.kind == KindList:
		t = k.listOf(o).middle
	default:
		t = k.treeOf(o)
	}
	const samples = 16
	var sample batch
	t.collect(&sample, 0, samples)
	return size + len(sample.entries)*t.count/max(sample.count, 1)*(1+btoi(o.kind == KindZSet))
}

// extendedUsage is memoryUsage for the elements of a hash or a list with blobs. Their sizes vary more, so the sample is larger.
func (k *Keyspace) extendedUsage(o *object) int {
	count, size := 0, 0
	visit := func(e entry) bool {
		switch size += len(e.key) + len(e.value); {
		case e.tagged && o.kind == KindList:
			size += parseBlobRef(e.value).size
		case e.tagged:
			f := parseField(e)
			size += f.size - len(f.value)
		}
		return true
	}
	if o.kind == KindList {
		l := k.listOf(o)
		count = l.len()
		l.walk(0, inlineElements, false, visit)
	} else {
		h := k.hashOf(o)
		count = h.fields.count
		h.fields.walk(0, inlineElements, false, visit)
	}
	return size / min(count, inlineElements) * count
}

// encoding returns the name of Valkey's nearest encoding, for OBJECT ENCODING of a key that is not a stream.
func (k *Keyspace) encoding(o *object) string {
	const embeddedMax = 44
	switch {
	case o.id != 0:
		return [...]string{KindString: "raw", KindList: "quicklist", KindSet: "hashtable", KindZSet: "skiplist", KindHash: "hashtable"}[o.kind]
	case o.kind == KindString:
		if _, ok := parseInt(o.body); ok {
			return "int"
		}
		if len(o.body) <= embeddedMax {
			return "embstr"
		}
		return "raw"
	case o.kind == KindSet:
		if t := k.treeOf(o); t.walk(0, t.count, false, func(e entry) bool { _, ok := parseInt(e.key); return ok }) {
			return "intset"
		}
	}
	return "listpack"
}
