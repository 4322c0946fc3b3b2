// Passes messages whose temperature is above a limit. Settings: {"limit": 20}.

#include "filter.h"
#include <stdlib.h>
#include <string.h>

typedef exports_tidegate_plugin_filtering_interest_t interest_t;
typedef exports_tidegate_plugin_filtering_message_t message_t;
typedef exports_tidegate_plugin_filtering_value_t value_t;
typedef exports_tidegate_plugin_filtering_list_message_t messages_t;
typedef exports_tidegate_plugin_filtering_list_result_bool_string_t verdicts_t;

static double limit;

// Parses the number that follows `"name":`. Returns false if there is no such number.
static bool read_number(const filter_string_t *json, const char *name, double *number) {
  const char *cursor = (const char *)json->ptr, *end = cursor + json->len;
  size_t length = strlen(name);
  while (cursor + length < end && memcmp(cursor, name, length) != 0) cursor++;
  if (cursor + length >= end) return false;
  cursor += length;
  while (cursor < end && (*cursor == ' ' || *cursor == ':')) cursor++;
  bool negative = cursor < end && *cursor == '-';
  if (negative) cursor++;
  if (cursor == end || *cursor < '0' || *cursor > '9') return false;
  double value = 0, scale = 1;
  bool fraction = false;
  for (; cursor < end && ((*cursor >= '0' && *cursor <= '9') || (*cursor == '.' && !fraction)); cursor++) {
    if (*cursor == '.') {
      fraction = true;
    } else if (fraction) {
      value += (*cursor - '0') * (scale /= 10);
    } else {
      value = value * 10 + (*cursor - '0');
    }
  }
  *number = negative ? -value : value;
  return true;
}

// On success, sets `interest` and returns true. Otherwise sets `error` to a message for the user and returns false.
bool exports_tidegate_plugin_filtering_configure(filter_string_t *settings, interest_t *interest,
                                                 filter_string_t *error) {
  bool found = read_number(settings, "\"limit\"", &limit);
  filter_string_free(settings);
  if (!found) {
    filter_string_dup(error, "the settings must be like {\"limit\": 20}");
    return false;
  }
  // Request only the data that you read. The gateway skips the rest, which saves time.
  interest->meta = 0;
  interest->body = TIDEGATE_PLUGIN_TYPES_BODY_FORM_NONE;
  interest->state = TIDEGATE_PLUGIN_TYPES_STATE_NONE;
  interest->pointers.len = 1;
  interest->pointers.ptr = malloc(sizeof(filter_string_t));
  filter_string_dup(interest->pointers.ptr, "/temperature/temperature/value");
  return true;
}

static bool passes(const message_t *message) {
  // `values` has one entry for each requested pointer.
  const value_t *temperature = message->values.val.ptr;
  return temperature->tag == TIDEGATE_PLUGIN_TYPES_VALUE_NUMBER && temperature->val.number > limit;
}

void exports_tidegate_plugin_filtering_evaluate(messages_t *batch, verdicts_t *verdicts) {
  verdicts->len = batch->len;
  verdicts->ptr = malloc(batch->len * sizeof *verdicts->ptr);
  for (size_t i = 0; i < batch->len; i++) {
    verdicts->ptr[i].is_err = false;
    verdicts->ptr[i].val.ok = passes(&batch->ptr[i]);
  }
  exports_tidegate_plugin_filtering_list_message_free(batch);
}
