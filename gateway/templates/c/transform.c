// Adds a `site` field to each message body. Settings: {"site": "Lyon"}.

#include "transform.h"
#include <stdlib.h>
#include <string.h>

typedef exports_tidegate_plugin_transforming_interest_t interest_t;
typedef exports_tidegate_plugin_transforming_message_t message_t;
typedef exports_tidegate_plugin_transforming_list_message_t messages_t;
typedef exports_tidegate_plugin_transforming_result_new_body_string_t result_t;
typedef exports_tidegate_plugin_transforming_list_result_new_body_string_t results_t;

// The text to insert after the opening brace of each body, such as `"site":"Lyon"`.
static char field[256] = "\"site\":";
static size_t field_length = 7;

// Appends the string that follows `"site":` to `field`, including its quotes and escapes.
static bool read_site(const transform_string_t *json) {
  const char *cursor = (const char *)json->ptr, *end = cursor + json->len;
  while (cursor + 6 < end && memcmp(cursor, "\"site\"", 6) != 0) cursor++;
  if (cursor + 6 >= end) return false;
  cursor += 6;
  while (cursor < end && (*cursor == ' ' || *cursor == ':')) cursor++;
  if (cursor == end || *cursor != '"') return false;
  const char *start = cursor++;
  while (cursor < end && *cursor != '"') cursor += *cursor == '\\' ? 2 : 1;
  size_t length = cursor + 1 - start;
  if (cursor >= end || field_length + length > sizeof field) return false;
  memcpy(field + field_length, start, length);
  field_length += length;
  return true;
}

// On success, sets `interest` and returns true. Otherwise sets `error` to a message for the user and returns false.
bool exports_tidegate_plugin_transforming_configure(transform_string_t *settings, interest_t *interest,
                                                    transform_string_t *error) {
  bool found = read_site(settings);
  transform_string_free(settings);
  if (!found) {
    transform_string_dup(error, "the settings must be like {\"site\": \"Lyon\"}, with a site of at most 200 bytes");
    return false;
  }
  // Request only the data that you read. The gateway skips the rest, which saves time.
  interest->meta = 0;
  interest->body = TIDEGATE_PLUGIN_TYPES_BODY_FORM_BYTES;
  interest->state = TIDEGATE_PLUGIN_TYPES_STATE_NONE;
  return true;
}

static void add_site(const message_t *message, result_t *result) {
  const uint8_t *body = message->body.val.bytes.ptr;
  size_t length = message->body.val.bytes.len;
  if (length < 2 || body[0] != '{') {
    // An error affects only this message, not the rest of the batch.
    result->is_err = true;
    transform_string_dup(&result->val.err, "the body is no object");
    return;
  }
  bool empty = body[1] == '}';
  uint8_t *new_body = malloc(length + field_length + !empty), *cursor = new_body;
  *cursor++ = '{';
  memcpy(cursor, field, field_length);
  cursor += field_length;
  if (!empty) *cursor++ = ',';
  memcpy(cursor, body + 1, length - 1);
  result->is_err = false;
  result->val.ok.tag = EXPORTS_TIDEGATE_PLUGIN_TRANSFORMING_NEW_BODY_BYTES;
  result->val.ok.val.bytes.ptr = new_body;
  result->val.ok.val.bytes.len = length + field_length + !empty;
}

void exports_tidegate_plugin_transforming_apply(messages_t *batch, results_t *results) {
  results->len = batch->len;
  results->ptr = malloc(batch->len * sizeof *results->ptr);
  for (size_t i = 0; i < batch->len; i++) add_site(&batch->ptr[i], &results->ptr[i]);
  exports_tidegate_plugin_transforming_list_message_free(batch);
}
