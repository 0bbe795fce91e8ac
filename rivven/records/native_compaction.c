/* Compaction's loops over records and over the key map. native.c includes this file.
 *
 * Their twins are in log/compaction/record_loops.py and key_map.py, which describes the table. Both give the same
 * bytes. A function returns None, with the table unchanged, for records that Python must judge.
 */

#define ENTRY_BYTES 24
#define VARINT_BYTES_MAX 10

/* A position in a stored batch, whose offsets may have gaps, and the record that was read last. */
typedef struct {
    Bytes rest;
    long long base_offset, last_offset_delta, base_timestamp, records_left;
    const uint8_t *start, *tail; /* as in RecordSpan; the record ends where `rest` begins */
    int64_t timestamp_delta, offset_delta;
    Bytes key;
    int has_key, has_value;
} Cursor;

/* For PyArg_ParseTuple: a body, and its BatchHeader. */
#define BATCH_FORMAT "y*O&"

static int read_header_argument(PyObject *header, void *target)
{
    Cursor *cursor = target;
    const int fields[] = {BASE_OFFSET, LAST_OFFSET_DELTA, BASE_TIMESTAMP, RECORD_COUNT};
    long long *values[] = {&cursor->base_offset, &cursor->last_offset_delta, &cursor->base_timestamp,
                           &cursor->records_left};
    for (int i = 0; i < 4; i++) {
        PyObject *field = PyTuple_GetItem(header, fields[i]);
        *values[i] = field ? PyLong_AsLongLong(field) : -1;
        if (*values[i] == -1 && PyErr_Occurred())
            return 0;
    }
    return 1;
}

static int read_secret_argument(PyObject *secret, void *target)
{
    Hasher *hasher = target;
    char *bytes;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(secret, &bytes, &size))
        return 0;
    if (size < 1 || size > SECRET_BYTES_MAX) {
        PyErr_SetString(PyExc_ValueError, "the secret must have 1 to 64 bytes");
        return 0;
    }
    hasher->secret = (Bytes){(uint8_t *)bytes, (uint8_t *)bytes + size};
    hash_secret(hasher->after_secret, hasher->secret, 0);
    return 1;
}

static int sum_fits(int64_t base, int64_t delta)
{
    return delta > 0 ? base <= INT64_MAX - delta : base >= -INT64_MAX - delta;
}

/* 0 after the last record, and at one that is malformed. */
static int next_record(Cursor *cursor)
{
    int64_t length, previous = cursor->offset_delta;
    Bytes *rest = &cursor->rest;
    cursor->start = rest->at;
    if (cursor->records_left <= 0)
        return 0;
    if (!read_number(rest, &length) || length < RECORD_BYTES_MIN || length > rest->end - rest->at)
        return 0;
    Bytes record = {rest->at + 1, rest->at + length};
    rest->at += length;
    if (!read_number(&record, &cursor->timestamp_delta) || !read_number(&record, &cursor->offset_delta))
        return 0;
    if (cursor->offset_delta <= previous || cursor->offset_delta > cursor->last_offset_delta)
        return 0;
    if (!sum_fits(cursor->base_timestamp, cursor->timestamp_delta))
        return 0;
    cursor->tail = record.at;
    if (!skip_field(&record, &length))
        return 0;
    cursor->has_key = length >= 0;
    cursor->key = (Bytes){record.at - (cursor->has_key ? length : 0), record.at};
    if (!skip_field(&record, &length) || !skip_headers(&record) || record.at != record.end)
        return 0;
    cursor->has_value = length >= 0;
    cursor->records_left--;
    return 1;
}

/* Puts the cursor before the first record. Returns whether all records parse, and their offsets fit the table. */
static int open_cursor(Cursor *cursor, const Py_buffer *body)
{
    const uint8_t *bytes = body->buf;
    if (cursor->base_offset < 0 || cursor->last_offset_delta >= INT64_MAX - cursor->base_offset)
        return 0;
    cursor->rest = (Bytes){bytes, bytes + body->len};
    cursor->offset_delta = -1;
    Cursor trial = *cursor;
    while (next_record(&trial))
        continue;
    return trial.records_left == 0 && trial.rest.at == trial.rest.end;
}

/* 0 in a free slot. */
static inline uint64_t offset_plus_1(const uint8_t *entry)
{
    return load_word(entry + DIGEST_BYTES);
}

/* The entry of a digest, or the free slot for it. NULL with an exception if the table has neither. */
static uint8_t *find_entry(const Py_buffer *table, const uint64_t *digest)
{
    uint64_t slots = (uint64_t)table->len / ENTRY_BYTES;
    uint64_t slot = slots > 1 ? digest[0] / (UINT64_MAX / slots + 1) : 0;
    for (uint64_t tried = 0; tried < slots; tried++) {
        uint8_t *entry = (uint8_t *)table->buf + slot * ENTRY_BYTES;
        if (!offset_plus_1(entry) || (load_word(entry) == digest[0] && load_word(entry + 8) == digest[1]))
            return entry;
        if (++slot == slots)
            slot = 0;
    }
    PyErr_SetString(PyExc_ValueError, "the key map has no free slot");
    return NULL;
}

static PyObject *copy_entries(PyObject *module, PyObject *arguments)
{
    Py_buffer table, entries;
    (void)module;
    if (!PyArg_ParseTuple(arguments, "w*y*", &table, &entries))
        return NULL;
    for (Py_ssize_t at = 0; entries.len - at >= ENTRY_BYTES; at += ENTRY_BYTES) {
        const uint8_t *old = (const uint8_t *)entries.buf + at;
        if (!offset_plus_1(old))
            continue;
        uint64_t digest[2] = {load_word(old), load_word(old + 8)};
        uint8_t *entry = find_entry(&table, digest);
        if (!entry)
            break;
        memmove(entry, old, ENTRY_BYTES);
    }
    PyBuffer_Release(&table);
    PyBuffer_Release(&entries);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

static PyObject *map_checked(Cursor *cursor, const Py_buffer *table, const Hasher *hasher, long long first_offset,
                             long long room)
{
    long long added = 0;
    uint64_t digest[8];
    while (next_record(cursor)) {
        long long offset = cursor->base_offset + cursor->offset_delta;
        if (!cursor->has_key || offset < first_offset)
            continue;
        hash_key(hasher, cursor->key, digest);
        uint8_t *entry = find_entry(table, digest);
        if (!entry)
            return NULL;
        if (!offset_plus_1(entry)) {
            if (added >= room)
                return Py_BuildValue("LL", added, offset);
            added++;
            store_word(entry, digest[0]);
            store_word(entry + 8, digest[1]);
        }
        store_word(entry + DIGEST_BYTES, (uint64_t)offset + 1);
    }
    return Py_BuildValue("LO", added, Py_None);
}

static PyObject *map_records(PyObject *module, PyObject *arguments)
{
    Py_buffer body, table;
    Cursor cursor = {0};
    Hasher hasher;
    long long first_offset, room;
    (void)module;
    if (!PyArg_ParseTuple(arguments, BATCH_FORMAT "w*O&LL", &body, read_header_argument, &cursor, &table,
                          read_secret_argument, &hasher, &first_offset, &room))
        return NULL;
    PyObject *result =
        open_cursor(&cursor, &body) ? map_checked(&cursor, &table, &hasher, first_offset, room) : Py_NewRef(Py_None);
    PyBuffer_Release(&body);
    PyBuffer_Release(&table);
    return result;
}

static PyObject *select_checked(Cursor *cursor, const Py_buffer *table, const Hasher *hasher, int horizon_passed)
{
    long long kept = 0, expired = 0, timestamp_delta_max = INT64_MIN;
    int has_tombstones = 0;
    uint64_t digest[8];
    Py_ssize_t size = 0;
    PyObject *body = PyByteArray_FromStringAndSize(NULL, cursor->rest.end - cursor->rest.at);
    if (!body)
        return NULL;
    char *out = PyByteArray_AsString(body);
    while (next_record(cursor)) {
        if (!cursor->has_key)
            continue;
        hash_key(hasher, cursor->key, digest);
        const uint8_t *entry = find_entry(table, digest);
        if (!entry)
            break;
        if (offset_plus_1(entry) > (uint64_t)(cursor->base_offset + cursor->offset_delta) + 1)
            continue;
        if (!cursor->has_value && horizon_passed) {
            expired++;
            continue;
        }
        has_tombstones |= !cursor->has_value;
        memcpy(out + size, cursor->start, (size_t)(cursor->rest.at - cursor->start));
        size += cursor->rest.at - cursor->start;
        kept++;
        if (cursor->timestamp_delta > timestamp_delta_max)
            timestamp_delta_max = cursor->timestamp_delta;
    }
    if (PyErr_Occurred() || PyByteArray_Resize(body, size)) {
        Py_DECREF(body);
        return NULL;
    }
    return Py_BuildValue("NLLOL", body, kept, timestamp_delta_max, has_tombstones ? Py_True : Py_False, expired);
}

static PyObject *select_records(PyObject *module, PyObject *arguments)
{
    Py_buffer body, table;
    Cursor cursor = {0};
    Hasher hasher;
    int horizon_passed;
    (void)module;
    if (!PyArg_ParseTuple(arguments, BATCH_FORMAT "y*O&p", &body, read_header_argument, &cursor, &table,
                          read_secret_argument, &hasher, &horizon_passed))
        return NULL;
    PyObject *result =
        open_cursor(&cursor, &body) ? select_checked(&cursor, &table, &hasher, horizon_passed) : Py_NewRef(Py_None);
    PyBuffer_Release(&body);
    PyBuffer_Release(&table);
    return result;
}

/* Writes a zigzag varint, and returns its size. */
static int write_number(uint8_t *out, int64_t value)
{
    int size = 0;
    uint64_t raw = ((uint64_t)value << 1) ^ (value < 0 ? UINT64_MAX : 0);
    for (; raw > 0x7f; raw >>= 7)
        out[size++] = (uint8_t)(raw | 0x80);
    out[size++] = (uint8_t)raw;
    return size;
}

static PyObject *rebase_checked(Cursor *cursor, int64_t base_timestamp)
{
    /* A record's timestamp delta grows by at most nine bytes, and then its length by one. */
    int64_t size_max = cursor->rest.end - cursor->rest.at + cursor->records_left * VARINT_BYTES_MAX;
    Py_ssize_t size = 0;
    if (size_max > PY_SSIZE_T_MAX || base_timestamp == INT64_MIN)
        return Py_NewRef(Py_None);
    PyObject *body = PyByteArray_FromStringAndSize(NULL, (Py_ssize_t)size_max);
    if (!body)
        return NULL;
    uint8_t *out = (uint8_t *)PyByteArray_AsString(body);
    while (next_record(cursor)) {
        int64_t timestamp = cursor->base_timestamp + cursor->timestamp_delta;
        if (!sum_fits(timestamp, -base_timestamp)) {
            Py_DECREF(body);
            return Py_NewRef(Py_None);
        }
        uint8_t head[1 + 2 * VARINT_BYTES_MAX] = {0};
        Py_ssize_t head_size = 1, tail_size = cursor->rest.at - cursor->tail;
        head_size += write_number(head + head_size, timestamp - base_timestamp);
        head_size += write_number(head + head_size, cursor->offset_delta);
        size += write_number(out + size, head_size + tail_size);
        memcpy(out + size, head, (size_t)head_size);
        memcpy(out + size + head_size, cursor->tail, (size_t)tail_size);
        size += head_size + tail_size;
    }
    if (PyByteArray_Resize(body, size))
        Py_CLEAR(body);
    return body;
}

static PyObject *rebase_timestamps(PyObject *module, PyObject *arguments)
{
    Py_buffer body;
    Cursor cursor = {0};
    long long base_timestamp;
    (void)module;
    if (!PyArg_ParseTuple(arguments, BATCH_FORMAT "L", &body, read_header_argument, &cursor, &base_timestamp))
        return NULL;
    PyObject *result = open_cursor(&cursor, &body) ? rebase_checked(&cursor, base_timestamp) : Py_NewRef(Py_None);
    PyBuffer_Release(&body);
    return result;
}
