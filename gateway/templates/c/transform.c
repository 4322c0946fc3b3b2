// Corrects the temperature by an offset. Settings: {"offset": -0.5}.

#include "transform.h"
#include <stdlib.h>
#include <string.h>

typedef exports_tidegate_plugin_transforming_interest_t interest_t;
typedef exports_tidegate_plugin_transforming_message_t message_t;
typedef exports_tidegate_plugin_transforming_list_message_t messages_t;
typedef exports_tidegate_plugin_transforming_result_new_body_string_t result_t;
typedef exports_tidegate_plugin_transforming_list_result_new_body_string_t results_t;

// Larger numbers do not fit into `write_number`.
#define MAX_NUMBER 1e12
#define MAX_NUMBER_LENGTH 24

static double offset;

// Returns the position after the first occurrence of `text`, or NULL.
static const char *find_after(const char *cursor, const char *end, const char *text) {
  size_t length = strlen(text);
  for (; cursor != NULL && cursor + length <= end; cursor++)
    if (memcmp(cursor, text, length) == 0) return cursor + length;
  return NULL;
}

// Parses a number without an exponent, and returns the position after it, or NULL.
static const char *read_number(const char *cursor, const char *end, double *number) {
  if (cursor == NULL) return NULL;
  while (cursor < end && (*cursor == ' ' || *cursor == ':')) cursor++;
  bool negative = cursor < end && *cursor == '-';
  if (negative) cursor++;
  if (cursor == end || *cursor < '0' || *cursor > '9') return NULL;
  double value = 0, scale = 1;
  for (; cursor < end && *cursor >= '0' && *cursor <= '9'; cursor++) value = value * 10 + (*cursor - '0');
  if (cursor < end && *cursor == '.')
    for (cursor++; cursor < end && *cursor >= '0' && *cursor <= '9'; cursor++) value += (*cursor - '0') * (scale /= 10);
  if (value > MAX_NUMBER || (cursor < end && (*cursor == 'e' || *cursor == 'E'))) return NULL;
  *number = negative ? -value : value;
  return cursor;
}

// Writes the number with three decimals, and returns the position after it.
static char *write_number(char *cursor, double number) {
  if (number < 0) *cursor++ = '-';
  uint64_t thousandths = (number < 0 ? -number : number) * 1000 + 0.5;
  uint64_t divisor = 1000;
  while (thousandths / divisor >= 10) divisor *= 10;
  for (; divisor > 0; divisor /= 10) {
    if (divisor == 100) *cursor++ = '.';
    *cursor++ = '0' + thousandths / divisor % 10;
  }
  return cursor;
}

// On success, sets `interest` and returns true. Otherwise sets `error` to a message for the user and returns false.
bool exports_tidegate_plugin_transforming_configure(transform_string_t *settings, interest_t *interest,
                                                    transform_string_t *error) {
  const char *start = (const char *)settings->ptr, *end = start + settings->len;
  bool found = read_number(find_after(start, end, "\"offset\""), end, &offset) != NULL;
  transform_string_free(settings);
  if (!found) {
    transform_string_dup(error, "the settings must be like {\"offset\": -0.5}");
    return false;
  }
  // Request only the data that you read. The gateway skips the rest, which saves time.
  interest->meta = 0;
  interest->body = TIDEGATE_PLUGIN_TYPES_BODY_FORM_BYTES;
  interest->state = TIDEGATE_PLUGIN_TYPES_STATE_NONE;
  return true;
}

// The body keeps the form of a measurement, so that every output format still finds its values.
static void correct(const message_t *message, result_t *result) {
  const char *body = (const char *)message->body.val.bytes.ptr, *end = body + message->body.val.bytes.len;
  // The gateway passes JSON without spaces. For anything more complex, use a JSON parser.
  const char *series = find_after(body, end, "\"temperature\":{\"temperature\":{");
  const char *number = find_after(series, end, "\"value\":");
  result->is_err = false;
  if (number == NULL) {
    result->val.ok.tag = EXPORTS_TIDEGATE_PLUGIN_TRANSFORMING_NEW_BODY_UNCHANGED;
    return;
  }
  double temperature;
  const char *rest = read_number(number, end, &temperature);
  if (rest == NULL) {
    // An error affects only this message, not the rest of the batch.
    result->is_err = true;
    transform_string_dup(&result->val.err, "the temperature must be a number up to 1e12, written without an exponent");
    return;
  }
  char *new_body = malloc(end - body + MAX_NUMBER_LENGTH);
  memcpy(new_body, body, number - body);
  char *cursor = write_number(new_body + (number - body), temperature + offset);
  memcpy(cursor, rest, end - rest);
  result->val.ok.tag = EXPORTS_TIDEGATE_PLUGIN_TRANSFORMING_NEW_BODY_BYTES;
  result->val.ok.val.bytes.ptr = (uint8_t *)new_body;
  result->val.ok.val.bytes.len = (cursor - new_body) + (end - rest);
}

void exports_tidegate_plugin_transforming_apply(messages_t *batch, results_t *results) {
  results->len = batch->len;
  results->ptr = malloc(batch->len * sizeof *results->ptr);
  for (size_t i = 0; i < batch->len; i++) correct(&batch->ptr[i], &results->ptr[i]);
  exports_tidegate_plugin_transforming_list_message_free(batch);
}
